"""Wrong bytes are found in a whole body and in a range of it."""

from chaos.load.contents import ContentRegistry


def test_a_body_is_identified_by_its_etag_and_any_change_is_found() -> None:
    contents = ContentRegistry()
    body = contents.new_body("key", 5000)
    data = body.generate_bytes()
    assert len(data) == 5000
    assert contents.value_number("key", "e1") is None
    assert contents.add("key", "e1", body) == contents.value_number("key", "e1") == 1
    assert contents.describe_content_mismatch("e1", data) is None
    assert contents.describe_content_mismatch("e1", data[100:201], 100, 200) is None
    assert contents.describe_content_mismatch("e1", data[4990:], 4990, 6000) is None
    changed = data[:900] + bytes([data[900] ^ 1]) + data[901:]
    assert contents.describe_content_mismatch("e1", changed) == "wrong bytes from offset 900 on"
    assert contents.describe_content_mismatch("e1", changed[800:1000], 800, 999) == "wrong bytes from offset 900 on"
    assert contents.describe_content_mismatch("e1", data[:-1]) == "received 4999 bytes instead of 5000"


def test_a_copy_has_the_bytes_of_its_source_and_a_value_of_its_own_key() -> None:
    contents = ContentRegistry()
    for etag in ("e1", "e2"):
        contents.add("source", etag, contents.new_body("source", 100))
    assert contents.register_copied_body("copy", "e2") == contents.value_number("copy", "e2") == 1
    assert contents.value_number("copy", "e1") is None
    assert contents.value_number("source", "e2") == 2


def test_no_two_bodies_are_equal() -> None:
    contents = ContentRegistry()
    assert len({contents.new_body("key", 50).generate_bytes() for _ in range(100)}) == 100
