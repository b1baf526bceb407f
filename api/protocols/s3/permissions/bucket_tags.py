"""Authorizes the actions s3:ListTagsForResource, s3:TagResource and s3:UntagResource on a bucket.

Source: Service Authorization Reference, 'Actions defined by Amazon S3'.
"""

from collections.abc import Mapping

from api.core.access.authorizer import Authorizer
from api.core.access.policies.condition_keys import request_tag_condition_keys
from api.protocols.s3.protocol.request import S3Request
from cluster.errors import Refused


async def authorize_bucket_tagging(
    authorizer: Authorizer,
    action: str,
    request: S3Request,
    added: Mapping[str, str],
    removed: tuple[str, ...] = (),
    *,
    new: bool = False,
) -> None:
    """Authorize a tagging action on a bucket. `new` means that the request creates the bucket.

    Raises the errors of `Authorizer.require`. AccessDenied uses the wording of AWS, because Terraform matches that text
    before it falls back to GetBucketTagging or PutBucketTagging.
    """
    bucket, call = request.bucket, request.call
    context = request.context.with_condition_keys(request_tag_condition_keys(added, removed))
    try:
        await authorizer.require(action, bucket, "", call, context, new=new)
    except Refused as error:
        if error.code != "AccessDenied":
            raise
        refusal = f"is not authorized to perform: {action} on resource: arn:aws:s3:::{bucket[:80]}"
        raise Refused("AccessDenied", f"User: {call.principal.caller.arn} {refusal}") from error
