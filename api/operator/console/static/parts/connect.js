// The endpoint of the cluster, and how to point common clients at it.

import { html, useState } from "../vendor/preact.js";
import { callApi, findReachableOrigin } from "./api.js";
import { CopyButton, CopyField, WhenLoaded, useLoaded } from "./fields.js";

const CLIENTS = {
  "AWS CLI": ({ url, region }) => `export AWS_ENDPOINT_URL=${url}
export AWS_DEFAULT_REGION=${region}
export AWS_ACCESS_KEY_ID=ACCESS_KEY
export AWS_SECRET_ACCESS_KEY=SECRET_KEY
aws s3 ls`,
  rclone: ({ url, region }) => `rclone config create trilith s3 provider=Other \\
  endpoint=${url} region=${region} \\
  access_key_id=ACCESS_KEY secret_access_key=SECRET_KEY
rclone lsd trilith:`,
  mc: ({ url }) => `mc alias set trilith ${url} ACCESS_KEY SECRET_KEY
mc ls trilith`,
  Python: ({ url, region }) => `import boto3

s3 = boto3.client("s3", endpoint_url="${url}", region_name="${region}",
                  aws_access_key_id="ACCESS_KEY", aws_secret_access_key="SECRET_KEY")
print(s3.list_buckets()["Buckets"])`,
  JavaScript: ({ url, region }) => `import { ListBucketsCommand, S3Client } from "@aws-sdk/client-s3";

const s3 = new S3Client({ endpoint: "${url}", region: "${region}", forcePathStyle: true,
  credentials: { accessKeyId: "ACCESS_KEY", secretAccessKey: "SECRET_KEY" } });
console.log((await s3.send(new ListBucketsCommand())).Buckets);`,
};

const isLocal = (url) => /^https?:\/\/(localhost|127\.[\d.]+|\[::1\])(:|$)/.test(url);

export function Connect() {
  const found = useLoaded((signal) => callApi("GET", "/endpoint", undefined, { signal }), []);
  const isUnreachable = useLoaded(async () => found.data?.is_public === false && !await findReachableOrigin(found.data), [found.data]).data;
  const [client, setClient] = useState("AWS CLI");
  return html`
    <${WhenLoaded} loaded=${found}>${(endpoint) => html`
      <div class="connect">
        <${CopyField} label="Endpoint" text=${endpoint.url} />
        ${isUnreachable && html`<p class="muted">This browser cannot reach the object port at this address. Use the address at which your container or proxy publishes the object port. With the root key, you can enter that address as the Public URL on the Settings page.</p>`}
        <div class="tabs" role="group" aria-label="Client">
          ${Object.keys(CLIENTS).map((name) => html`<button aria-pressed=${name === client ? "true" : "false"} onClick=${() => setClient(name)}>${name}</button>`)}
        </div>
        <div class="snippet">
          <pre class="code" tabindex="0" role="region" aria-label=${`For ${client}`}>${CLIENTS[client](endpoint)}</pre>
          <${CopyButton} quiet text=${CLIENTS[client](endpoint)} />
        </div>
        <small>Replace ACCESS_KEY and SECRET_KEY with your credentials.${isLocal(endpoint.url) && " This address works only on this machine."}</small>
      </div>
    `}<//>
  `;
}
