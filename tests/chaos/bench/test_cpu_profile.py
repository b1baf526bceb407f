"""A report of `perf`, grouped by cause."""

import pytest

from chaos.bench.cpu_profile import compute_cpu_fractions_by_category, parse_report
from cluster.errors import Refused

KERNEL = " 20 ;[kernel.kallsyms] ;[k] memcpy_orig\n"
USER = """
 30 ;libpython3.15.so.1.0 ;[.] _PyEval_EvalFrameDefault
 6  ;libcrypto.so.3       ;[.] 0x0000000000221a10
 5  ;libcrypto.so.3       ;[.] 0x0000000000221af4
 12 ;libcrypto.so.3       ;[.] 0x0000000000300000
 9  ;libcrypto.so.3       ;[.] sha256_block_data_order
 8  ;blake3.cpython-315-x86_64-linux-gnu.so;[.] _blake3_hash_many_avx512
 7  ;libc.so.6            ;[.] __memmove_avx_unaligned
 3  ;[vdso]               ;[.] __vdso_clock_gettime
"""


def test_a_sample_gets_its_cause_by_name_or_by_address():
    md5 = dict.fromkeys(parse_report("1;libcrypto.so.3;[.] 0x0000000000221a55"), "MD5")
    percent = {
        cause: round(100 * share)
        for cause, share in compute_cpu_fractions_by_category(parse_report(KERNEL + USER), md5).items()
    }
    digests = {"MD5": 11, "SHA-256": 9, "BLAKE3": 8}
    assert percent == {"Python": 30, "kernel": 20, "TLS": 12, **digests, "copies": 7, "other": 3}


def test_a_profile_that_lacks_the_kernel_is_refused():
    with pytest.raises(Refused, match="as root"):
        compute_cpu_fractions_by_category(parse_report(USER), {})
