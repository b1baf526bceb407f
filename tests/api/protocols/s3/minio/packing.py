"""Archives as MinIO's SDKs send them."""

import io
import tarfile

EXTRACT = {"x-amz-meta-snowball-auto-extract": "true"}


def packed(*names, data=b"x", form=tarfile.PAX_FORMAT, **attributes):
    """A tar file whose members all have the same data and attributes. A name with a final slash is a folder."""
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w", format=form) as tar:
        for name in names:
            member = tarfile.TarInfo(name)
            member.type, member.size = (tarfile.DIRTYPE, 0) if name.endswith("/") else (tarfile.REGTYPE, len(data))
            for attribute, value in attributes.items():
                setattr(member, attribute, value)
            tar.addfile(member, io.BytesIO(data))
    return file.getvalue()
