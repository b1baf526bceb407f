// What the pages Users and My keys share: the dialog with a new access key, and the buttons of a key.

import { html } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { SecretDialog, openConfirm, openDialog } from "../../parts/dialog.js";
import { CopyField, Problem } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";

export const showNewKey = ({ access_key: accessKey, secret_key: secretKey, warning }, onClose) => openDialog(SecretDialog, {
  title: "The new access key",
  onClose,
  children: html`
    <${CopyField} label="Access key" text=${accessKey} />
    <${CopyField} label="Secret key" text=${secretKey} />
    <p class="problem"><${Icon} name="alert" /> The secret key is shown only once.</p>
    ${warning && html`<${Problem} kind="warn" text=${warning} />`}
  `,
});

export function KeyButtons({ accessKey, isActive, setActive, remove }) {
  const ask = () => openConfirm({
    title: "Delete the key", action: "Delete", text: html`Applications and people that use <code>${accessKey}</code> lose access immediately.`, onSubmit: remove,
  });
  return html`
    <${ActionButton} class="link" onRun=${() => setActive(!isActive)}>${isActive ? "Deactivate" : "Activate"}<//>
    <button class="quiet" aria-label=${`Delete the key ${accessKey}`} title="Delete" onClick=${ask}><${Icon} name="trash" /></button>
  `;
}
