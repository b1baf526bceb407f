"""Permissions that S3 gives without a grant, and buckets that start with ACLs."""

from cluster.config import S3Config
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.uploads import CreateUpload
from tests.api.protocols.s3.example_requests import OWNERSHIP
from tests.api.protocols.s3.permissions.users import allow, bearer, policy, root_of, user
from tests.api.protocols.s3.signed_client import Client, code, session
from tests.api.whole_cluster import WholeCluster, running_cluster
from tests.http_response import HttpResponse

ACLS = S3Config(new_buckets="acls")
PRIVATE, PUBLIC = {"x-amz-acl": "private"}, {"x-amz-acl": "public-read"}
WRITE = allow("PutObject", "default/*")


async def post(cluster: WholeCluster, bucket: str, **fields: str) -> HttpResponse:
    """A form without a policy."""
    parts = [f'name="{name}"\r\n\r\n{value}' for name, value in fields.items()] + ['name="file"\r\n\r\ndata']
    form = "".join(f"--b\r\nContent-Disposition: form-data; {part}\r\n" for part in parts) + "--b--\r\n"
    headers = {"content-type": "multipart/form-data; boundary=b"}
    return await cluster.call("POST", f"/{bucket}", form.encode(), headers, key=None)


async def begin(s3: Client) -> str:
    return (await s3("POST", "/default/key?uploads")).tree.value("UploadId")


async def test_a_private_acl_needs_no_right_unless_it_changes_a_bucket() -> None:
    async with running_cluster(chunkds=0, s3=ACLS) as cluster:
        s3 = await user(cluster, "ann", allow("CreateBucket PutObject", "*"))
        for target in ("/new", "/new", "/new/key"):
            assert (await s3("PUT", target, headers=PRIVATE)).status == 200
            assert code(await s3("PUT", target, headers=PUBLIC)) == "AccessDenied"
        assert (await root_of(cluster)("PUT", "/new?acl", headers=PUBLIC)).status == 200
        assert code(await s3("PUT", "/new", headers=PRIVATE)) == "AccessDenied"
        assert (await cluster.call("GET", "/new", key=None)).status == 200
        assert (await root_of(cluster)("PUT", "/new", headers=PRIVATE)).status == 200
        assert (await cluster.call("GET", "/new", key=None)).status == 403


async def test_the_initiator_of_an_upload_may_list_its_parts_and_abort_it() -> None:
    async with running_cluster(chunkds=0) as cluster:
        federate = {"Effect": "Allow", "Action": "sts:GetFederationToken", "Resource": "*"}
        ann, bob = await user(cluster, "ann", WRITE, federate), await user(cluster, "bob", WRITE)
        limited = await session(ann, Action="GetFederationToken", Name="guest", Policy=policy(WRITE))
        denied = await user(cluster, "eve", WRITE, allow("*Multipart*", "default/*", "Deny"))
        for initiator, caller in ((ann, bob), (ann, limited), (limited, limited), (denied, denied)):
            target = f"/default/key?uploadId={await begin(initiator)}"
            assert [(await caller(method, target)).status for method in ("GET", "DELETE")] == [403, 403]
        target = f"/default/key?uploadId={await begin(ann)}"
        assert [(await ann(method, target)).status for method in ("GET", "DELETE")] == [200, 204]
        target = f"/buckets/default/uploads/{await begin(ann)}?key=key"
        for caller, statuses in ((bob, [403, 403]), (ann, [200, 204])):
            answers = [await cluster.call(method, target, key=bearer(caller)) for method in ("GET", "DELETE")]
            assert [answer.status for answer in answers] == statuses


async def test_an_old_upload_without_an_initiator_gives_no_user_the_right_to_abort_it() -> None:
    async with running_cluster(chunkds=0) as cluster:
        ann = await user(cluster, "ann", WRITE)
        meta = MetaCalls(cluster.apps.meta, cluster.config.timings)
        upload = (await meta.commit(CreateUpload("default", "key", bytes(8), ""))).upload
        target = f"/default/key?uploadId={upload.upload_id.hex()}"
        assert [(await s3("DELETE", target)).status for s3 in (ann, root_of(cluster))] == [403, 204]


async def test_an_anonymous_form_chooses_its_acl_in_a_bucket_whose_acl_lets_everybody_write() -> None:
    async with running_cluster(chunkds=0, s3=ACLS) as cluster:
        root = root_of(cluster)
        assert (await root("PUT", "/open", headers={"x-amz-acl": "public-read-write"})).status == 200
        for acl, status in (("public-read", 200), ("private", 403), ("", 403)):
            assert (await post(cluster, "open", key="key", acl=acl)).status == 204
            assert (await cluster.call("GET", "/open/key", key=None)).status == status
        assert (await cluster.call("PUT", "/open/key?acl", None, PUBLIC, key=None)).status == 403
        assert (await root("PUT", "/inbox")).status == 200
        document = policy(allow("PutObject", "inbox/*") | {"Principal": "*"})
        assert (await root("PUT", "/inbox?policy", document.encode())).status == 204
        for acl, status in (("private", 204), ("public-read", 403)):
            assert (await post(cluster, "inbox", key="key", acl=acl)).status == status


async def test_with_the_setting_new_buckets_accept_public_acls() -> None:
    async with running_cluster(chunkds=0, s3=ACLS) as cluster:
        root = root_of(cluster)
        assert (await root("PUT", "/by-s3")).status == 200
        await cluster.put("/buckets/by-rest")
        for bucket in ("by-s3", "by-rest"):
            assert b"ObjectWriter" in (await root("GET", f"/{bucket}?ownershipControls")).body
            assert code(await root("GET", f"/{bucket}?publicAccessBlock")) == "NoSuchPublicAccessBlockConfiguration"
            assert (await root("PUT", f"/{bucket}/key", b"data", PUBLIC)).status == 200
            assert (await cluster.call("GET", f"/{bucket}/key", key=None)).body == b"data"
        assert (await root("PUT", "/own", headers={"x-amz-object-ownership": "BucketOwnerEnforced"})).status == 200
        assert code(await root("PUT", "/own/key", headers=PUBLIC)) == "AccessControlListNotSupported"


async def test_by_default_each_refusal_of_a_public_acl_names_the_setting() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        answers = [
            await root("PUT", "/new", headers=PUBLIC),
            await root("PUT", "/new", headers={**PUBLIC, "x-amz-object-ownership": "ObjectWriter"}),
            await root("PUT", "/default/key", headers=PUBLIC),
        ]
        assert (
            await root("PUT", "/default?ownershipControls", OWNERSHIP.format("ObjectWriter").encode())
        ).status == 200
        answers.append(await root("PUT", "/default/key", headers=PUBLIC))
        assert len({code(answer) for answer in answers}) == 4
        assert all('new_buckets = "acls"' in answer.tree.value("Message") for answer in answers)
