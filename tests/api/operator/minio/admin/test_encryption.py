"""Encrypted bodies, and the bound on their key derivations."""

import threading

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from api.core.data.buffers import BufferPool
from api.operator.minio.admin import encryption
from api.operator.minio.admin.encryption import WAITING_MAX, Cipher, decrypt, encrypt
from cluster.errors import Refused, Unavailable
from cluster.limits import MIB, Limits
from cluster.memory import memory_budget

SENT_BY_MC = bytes.fromhex(
    "68c2c501e79363d6d60b41dc74b3d8ed181650bb3465334a282b85ccf071426f00a5d8a978b46edb9bc155055452acda74b0d1c3528bccd4"
    "2fb0dd2a5f6d354a2352d6514b002baa4821554f6623084feb05beca94f6acf2c6a24ed4e1162dab3e7a451b2ebf"
)


@pytest.mark.slow
def test_a_body_of_mc_opens_only_with_its_secret():
    assert decrypt("rootsecret", SENT_BY_MC) == b'{"secretKey":"bobsecret1","status":"enabled"}'
    for body in (SENT_BY_MC, b"", b"\xff" * 100):
        with pytest.raises(Refused):
            decrypt("another", body)


async def test_no_key_is_derived_while_the_memory_limit_has_no_free_space(monkeypatch, autojump_clock):
    monkeypatch.setattr(memory_budget, "limit", 256 * MIB)
    monkeypatch.setattr("cluster.machine.unreclaimable_memory_bytes", lambda: 200 * MIB)
    with pytest.raises(Unavailable, match="memory limit"):
        await Cipher(BufferPool(Limits(), wait_s=5)).decrypt("rootsecret", SENT_BY_MC)


@pytest.mark.slow
def test_a_body_that_ends_after_a_whole_piece_is_refused():
    body = encrypt("secret", bytes(32768))
    assert decrypt("secret", body) == bytes(32768)
    with pytest.raises(Refused):
        decrypt("secret", body[:-16400])


async def test_one_derivation_runs_at_a_time_and_few_wait(monkeypatch):
    cipher, running, release = Cipher(BufferPool(Limits(), wait_s=5)), threading.Lock(), threading.Event()

    def derive(*_):
        assert running.acquire(blocking=False)
        release.wait()
        running.release()

    monkeypatch.setattr(encryption, "decrypt", derive)
    async with trio.open_nursery() as nursery:
        try:
            for _ in range(WAITING_MAX + 1):
                nursery.start_soon(cipher.decrypt, "", b"")
            await wait_all_tasks_blocked()
            with pytest.raises(Unavailable):
                await cipher.encrypt("", b"")
        finally:
            release.set()
    await cipher.decrypt("", b"")
