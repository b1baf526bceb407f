"""Wrong bytes are found in a whole body and in a range of it."""

from chaos.load.contents import Contents


def test_a_body_is_identified_by_its_etag_and_any_change_is_found() -> None:
    contents = Contents()
    body = contents.new_body("key", 5000)
    data = body.make()
    assert len(data) == 5000
    assert contents.value("key", "e1") is None
    assert contents.add("key", "e1", body) == contents.value("key", "e1") == 1
    assert contents.invalid("e1", data) is None
    assert contents.invalid("e1", data[100:201], 100, 200) is None
    assert contents.invalid("e1", data[4990:], 4990, 6000) is None
    changed = data[:900] + bytes([data[900] ^ 1]) + data[901:]
    assert contents.invalid("e1", changed) == "wrong bytes from offset 900 on"
    assert contents.invalid("e1", changed[800:1000], 800, 999) == "wrong bytes from offset 900 on"
    assert contents.invalid("e1", data[:-1]) == "received 4999 bytes instead of 5000"


def test_a_copy_has_the_bytes_of_its_source_and_a_value_of_its_own_key() -> None:
    contents = Contents()
    for etag in ("e1", "e2"):
        contents.add("source", etag, contents.new_body("source", 100))
    assert contents.add_copy("copy", "e2") == contents.value("copy", "e2") == 1
    assert contents.value("copy", "e1") is None
    assert contents.value("source", "e2") == 2


def test_no_two_bodies_are_equal() -> None:
    contents = Contents()
    assert len({contents.new_body("key", 50).make() for _ in range(100)}) == 100
