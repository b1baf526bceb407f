"""The MD5 in vector lanes equals hashlib's, and Trilith works without the native module."""

import hashlib
import os
import subprocess
import sys
import sysconfig
import zipfile
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from api.core.data import md5_lanes
from api.core.data.buffers import SMALL_BYTES, BufferPool
from api.core.data.md5_lanes import INSTRUCTION_SETS, LANES, DeferredMd5, Md5Lanes, NativeMd5, load_native_md5
from cluster.limits import CHUNK_BYTES, MIB, Limits
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes

ROOT = Path(__file__).parents[4]
CONTENT = hashlib.shake_128(b"").digest(SMALL_BYTES + LANES + 4)


@pytest.fixture(scope="module")
def module():
    return pytest.importorskip("api.core.data._md5_lanes", reason="Trilith was installed without a C compiler")


sizes = st.sampled_from([0, 1, 55, 56, 63, 64, 65, 119, 120, 128]) | st.integers(0, 3000)


@given(rounds=st.lists(st.lists(sizes, max_size=LANES), max_size=5), lanes_min=st.integers(1, LANES + 1))
def test_each_instruction_set_agrees_with_hashlib(module, rounds, lanes_min):
    supported = list(filter(module.supports, INSTRUCTION_SETS))
    assert supported
    for instruction_set in supported:
        native = NativeMd5(module, instruction_set, lanes_min)
        states, sent = [bytearray(md5_lanes._INITIAL_STATE) for _ in range(LANES)], [b""] * LANES
        for lengths in rounds:
            pieces = [CONTENT[lane + len(sent[lane]) :][:length] for lane, length in enumerate(lengths)]
            native.update(list(zip(states, pieces, strict=False)))
            for lane, piece in enumerate(pieces):
                sent[lane] += piece
        for state, message in zip(states, sent, strict=True):
            assert native.digest(state, len(message)) == hashlib.md5(message).digest(), instruction_set


def test_the_module_refuses_wrong_arguments(module):
    name, pair = next(filter(module.supports, INSTRUCTION_SETS)), (bytearray(md5_lanes._INITIAL_STATE), b"x")
    for pairs in [(pair,) * (LANES + 1), (pair, (bytearray(16), b""))]:
        with pytest.raises(ValueError, match=r"more than 8 messages|must have 88 bytes"):
            module.update(pairs, name, 1)
    with pytest.raises(TypeError):
        module.update((pair, (md5_lanes._INITIAL_STATE, b"")), name, 1)
    with pytest.raises(ValueError, match="does not have MMX"):
        module.update((pair,), "MMX", 1)
    assert pair[0] == md5_lanes._INITIAL_STATE


chunks = st.lists(st.lists(st.integers(1, 200) | st.integers(1, 60_000), min_size=1, max_size=4), max_size=3)


@given(uploads=st.lists(st.tuples(chunks, st.none() | st.integers(0, 12)), max_size=12), threads=st.integers(1, 3))
def test_a_cancelled_upload_changes_no_other_md5_and_keeps_no_buffer(module, uploads, threads):
    async def send(md5, pool, number, chunks):
        content = b""
        async with trio.open_nursery() as nursery:
            for pieces in chunks:
                buffer, filled = await pool.acquire(SMALL_BYTES), 0
                try:
                    for size in pieces:
                        buffer.view[filled : filled + size] = piece = CONTENT[number + filled :][:size]
                        md5.add(buffer, filled, filled + size)
                        content, filled = content + piece, filled + size
                        await trio.lowlevel.checkpoint()
                finally:
                    buffer.release()
                nursery.start_soon(md5.hash_until, len(content))
        assert md5.digest() == hashlib.md5(content).digest()

    async def upload(lanes, pool, number, chunks, cancel_after_steps):
        md5 = DeferredMd5(lanes)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, md5, pool, number, chunks)
            if cancel_after_steps is not None:
                for _ in range(cancel_after_steps):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()
        md5.close()

    async def main():
        lanes = Md5Lanes(NativeMd5(module, next(filter(module.supports, INSTRUCTION_SETS)), 2), threads)
        pool = BufferPool(Limits(), wait_s=10)
        async with trio.open_nursery() as nursery:
            for number, (chunks, cancel_after_steps) in enumerate(uploads):
                nursery.start_soon(upload, lanes, pool, number, chunks, cancel_after_steps)
        assert (pool.lent_bytes, lanes.unhashed) == (0, {})

    trio.run(main)


@pytest.mark.parametrize("headers", [{}, {"x-amz-server-side-encryption": "AES256"}], ids=["plain", "encrypted"])
async def test_concurrent_uploads_share_passes_and_a_lone_upload_uses_hashlib(module, monkeypatch, headers):
    native, lanes_used = NativeMd5(module, next(filter(module.supports, INSTRUCTION_SETS)), 2), Counter()

    def update(pairs, *arguments):
        lanes_used[len(pairs)] += 1
        module.update(pairs, *arguments)

    async def put_and_check_etag(path, body):
        response = await cluster.call("PUT", path, body, headers=headers)
        assert response.json["etag"].strip('"') == hashlib.md5(body).hexdigest()
        assert (await cluster.get(path)).body == body

    counting = NativeMd5(SimpleNamespace(update=update), native.instruction_set, 2)
    monkeypatch.setattr("api.core.data.writer.load_native_md5", lambda: counting)
    monkeypatch.setattr("api.core.data.writer.available_cores_rounded_up", lambda: 2)
    # Without a second buffer, encryption overwrites the bytes that the MD5 must have read.
    monkeypatch.setattr(BufferPool, "maybe_acquire_same_kind_of_buffer", lambda *_: None)
    async with running_cluster(members=1) as cluster:
        for _ in range(2):
            await put_and_check_etag("/objects/default/lone", random_bytes(MIB))
        assert not lanes_used
        async with trio.open_nursery() as nursery:
            for size in (SMALL_BYTES + 1, MIB - 1, MIB, MIB + 63, 3 * MIB, CHUNK_BYTES + 1):
                nursery.start_soon(put_and_check_etag, f"/objects/default/{size}", random_bytes(size))
    assert max(lanes_used) > 1


def wrong_update(pairs, _instruction_set, _lanes_min):
    pairs[0][0][0] ^= 1


def missing(name):
    raise ModuleNotFoundError(name)


@pytest.mark.parametrize(
    ("importer", "reason"),
    [
        (missing, "was not built"),
        (lambda _: SimpleNamespace(supports=lambda _: False), "does not support this processor"),
        (lambda _: SimpleNamespace(supports=bool, update=wrong_update), "has failed its self-test"),
    ],
)
def test_a_missing_or_wrong_module_is_not_used(monkeypatch, importer, reason):
    monkeypatch.setattr(md5_lanes, "import_module", importer)
    assert load_native_md5.__wrapped__() == f"the native module {reason}"


@pytest.mark.parametrize(
    ("scalar_s", "vector_s", "lanes_min"), [(1, 0.9, 2), (1, 1.5, 2), (1, 3.7, 4), (1, 8.1, None), (2, 1, None)]
)
def test_vectors_are_used_only_for_as_many_messages_as_make_them_faster(
    module, monkeypatch, scalar_s, vector_s, lanes_min
):
    monkeypatch.setattr(md5_lanes, "_shortest_times_s", lambda *_: [1, scalar_s, vector_s])
    assert getattr(load_native_md5.__wrapped__(), "lanes_min", None) == lanes_min


@pytest.mark.exhaustive
@pytest.mark.parametrize(("compiler", "tag"), [("cc", "cp313-abi3-linux"), ("no-such-compiler", "py3-none-any")])
def test_a_wheel_is_built_with_or_without_a_compiler(tmp_path, compiler, tag):
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path]
    subprocess.run(command, cwd=ROOT, check=True, env={**os.environ, "CC": compiler})
    (wheel,) = tmp_path.iterdir()
    with zipfile.ZipFile(wheel) as files:
        modules = [name for name in files.namelist() if name.endswith(".so")]
    assert tag in wheel.name
    assert modules == ["trilith/lib/api/core/data/_md5_lanes.abi3.so"] * (compiler == "cc")


@pytest.mark.exhaustive
@pytest.mark.parametrize(("mode", "message"), [("required", "needs the native module"), ("yes", "must be optional")])
def test_a_build_that_requires_the_module_fails_without_a_compiler(tmp_path, mode, message):
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path]
    environ = {**os.environ, "CC": "no-such-compiler", "TRILITH_NATIVE_MODULE": mode}
    built = subprocess.run(command, cwd=ROOT, check=False, env=environ, capture_output=True, text=True)
    assert (built.returncode, [*tmp_path.iterdir()]) == (1, [])
    assert message in built.stderr


@pytest.mark.exhaustive
def test_the_c_code_passes_the_address_and_undefined_behavior_sanitizers(tmp_path):
    compiled = tmp_path / "_md5_lanes.abi3.so"
    options = ["-O2", "-g", "-Wall", "-Werror", "-fsanitize=address,undefined", "-fno-sanitize-recover=all"]
    source, headers = ROOT / "api/core/data/_md5_lanes.c", f"-I{sysconfig.get_path('include')}"
    subprocess.run(["gcc", *options, "-shared", "-fPIC", headers, source, "-o", compiled], check=True)
    runtime = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    # The sanitizer sees the bounds of Python's objects only if they come from malloc.
    environ = {**os.environ, "LD_PRELOAD": runtime, "ASAN_OPTIONS": "detect_leaks=0", "PYTHONMALLOC": "malloc"}
    script = f"""
import sys
sys.path.insert(0, {str(tmp_path)!r})
import _md5_lanes, hypothesis, tests.examples
hypothesis.settings.load_profile("thorough")
import {__name__} as tests
tests.test_each_instruction_set_agrees_with_hashlib(_md5_lanes)
tests.test_the_module_refuses_wrong_arguments(_md5_lanes)
"""
    subprocess.run([sys.executable, "-c", script], cwd=ROOT, env=environ, check=True)
