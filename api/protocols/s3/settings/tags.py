"""The tags of a bucket in XML. Source: S3 API reference, PutBucketTagging."""

from functools import partial

from api.core.operations.settings.tags import TAGS
from api.protocols.s3.formats.tagging import parse_tagging, write_tagging
from api.protocols.s3.protocol.xml_setting import XmlSetting
from api.runtime.http.tags import BUCKET_TAGS_MAX

SETTING = XmlSetting(
    TAGS,
    query="tagging",
    root="Tagging",
    parse=partial(parse_tagging, tags_max=BUCKET_TAGS_MAX),
    write=write_tagging,
    put_status=204,
    absent_code="NoSuchTagSet",
    absent_message="The TagSet does not exist",
)
