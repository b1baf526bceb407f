// The form behind every change: it loads a value, holds the user's draft, and saves the draft once.
//
// - The draft is the content of the named fields. Nothing changes on the server until the user submits it.
// - Before saving, the form loads the value again. If somebody else has changed it, the user decides what to keep.
// - `onSubmit` receives that current value, so it can keep what the form does not show, and send the value's version.
// - A refusal appears at its field, and the draft stays.

import { Fragment, createContext, html, useContext, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { busyAttributes, isTransient, useAction } from "./action.js";
import { ApiError } from "./api.js";
import { Problem, WhenLoaded, useCurrent, useLoaded } from "./fields.js";
import { Icon } from "./icons.js";
import { notify } from "./notices.js";
import { useGuard } from "./unsaved.js";

const PLAN_DELAY_MS = 300;

const FormState = createContext({});

// An error that belongs to the field with the name `field`.
export class FieldError extends Error {
  constructor(field, message) {
    super(message);
    this.field = field;
  }
}

const serialize = (form) => JSON.stringify([...new FormData(form)]);

// Tracks whether the fields of the form in the ref `element` differ from their initial content.
function useDraft(element) {
  const draft = useRef({}).current;
  const [, setEdits] = useState(0); // renders the form after each edit
  const [isChanged, setChanged] = useState(false);
  const hasChanges = () => Boolean(draft.isTouched) && serialize(element.current) !== draft.initial;
  useLayoutEffect(() => {
    if (!draft.isTouched) draft.initial = serialize(element.current);
    setChanged(hasChanges());
  });
  const touch = (isTouched) => {
    draft.isTouched = isTouched;
    // Rendering at once, between the events `input` and `change`, would undo a click on a checkbox that follows a state.
    setTimeout(setEdits, 0, (number) => number + 1);
  };
  // A field's own handler may render the form before the event has reached the form, so this runs in the capture phase.
  const keepInitial = () => { draft.isTouched = true; };
  return { isChanged, hasChanges, touch, keepInitial };
}

// Shows the user where a submission has failed.
function useFailureInView(element, failure) {
  useLayoutEffect(() => {
    if (!failure) return undefined;
    const field = [...element.current.elements].find(({ name }) => name === failure.field);
    const folded = field?.closest("details");
    if (folded) folded.open = true;
    field?.setAttribute("aria-invalid", "true");
    field?.focus();
    element.current.querySelector("[data-failure]")?.scrollIntoView({ block: "nearest" });
    return () => field?.removeAttribute("aria-invalid");
  }, [failure]);
}

const Conflict = ({ onLoad, onOverwrite }) => html`
  <div class="problem" role="alert"><${Icon} name="alert" />
    <div>Nothing was saved, because this was changed elsewhere after you opened it.
      <div class="actions">
        <button type="button" class="secondary" onClick=${onLoad}>Load the current values</button>
        <button type="button" class="secondary" onClick=${onOverwrite}>Overwrite them</button>
      </div>
    </div>
  </div>
`;

// The buttons of a form within a page.
const saveOrUndo = ({ submit, isChanged, undo }) => isChanged && html`
  <div class="actions">${submit}<button type="button" class="secondary" onClick=${undo}>Undo</button></div>
`;

// | property | meaning |
// |---|---|
// | `load(signal)` | returns the value to edit; `children` is then a function of that value |
// | `edited(value)` | the part of the value that the form replaces; a change elsewhere is no conflict |
// | `onSubmit(formData, value)` | saves the draft, or throws |
// | `fieldOf` | the field of a refusal: a name, a map from error codes to names, or a function of the error |
// | `notice` | the message after a success |
// | `onDone(result)` | is called after a success, with the result of `onSubmit` |
// | `closes` | `onDone` removes the form |
// | `action`, `danger`, `disabled` | the text and the state of the submit button |
// | `buttons({ submit, isChanged, undo })` | renders the buttons, among them the element `submit` |
export function Form({ load, edited = (value) => value, onSubmit, fieldOf, notice, onDone, closes, action = "Save", danger, disabled, buttons = saveOrUndo, children }) {
  const element = useRef();
  const { run, isBusy } = useAction();
  const { isChanged, hasChanges, touch, keepInitial } = useDraft(element);
  const [shown, setShown] = useState({ value: load ? undefined : null, round: 0 }); // a new round resets the fields
  const [failure, setFailure] = useState();
  const [isBlocked, setBlocked] = useState(false);
  const places = useRef(new Set()).current; // the names of the fields that can show a refusal
  const isSaving = useRef(false);
  const loadValue = async (signal) => (await load?.(signal)) ?? null;
  const base = useRef(); // the stored value that the draft is going to replace
  const differs = (value, other = base.current) => JSON.stringify(edited(value)) !== JSON.stringify(edited(other));
  function show(value) {
    base.current = value;
    touch(false);
    setFailure(undefined);
    setShown(({ round }) => ({ value, round: round + 1 }));
  }

  const loaded = useCurrent(loadValue);
  useLayoutEffect(() => {
    if (load && loaded.data !== undefined && (shown.value === undefined || (differs(loaded.data, shown.value) && !hasChanges() && !isBusy))) show(loaded.data);
  }, [loaded.data]);
  useLayoutEffect(() => {
    if (closes && shown.round > 0) element.current.querySelector("input, select, textarea")?.focus();
  }, [shown.round]);
  useGuard(element, () => !isSaving.current && hasChanges() && "Your changes are not saved. Discard them?");
  useFailureInView(element, failure);

  function findField(error) {
    if (error.field || !(error instanceof ApiError) || isTransient(error) || error.status === 403) return error.field;
    return typeof fieldOf === "function" ? fieldOf(error) : typeof fieldOf === "string" ? fieldOf : fieldOf?.[error.code];
  }
  const save = (overwrites) => run(async () => {
    const draft = new FormData(element.current);
    setFailure(undefined);
    isSaving.current = true;
    try {
      const current = await loadValue();
      if (load && !overwrites && differs(current)) throw new ApiError(412, "PreconditionFailed", "");
      const result = await onSubmit(draft, current);
      if (load && !closes) await loadValue().then(show, () => {}); // `loaded` reports a failure of this reload
      touch(false);
      if (notice) notify(notice);
      onDone?.(result);
    } catch (error) {
      const isConflict = Boolean(load) && error.status === 412;
      // A refused save may have done its first steps. They are no conflict for the next attempt.
      if (load && !isConflict && error.status >= 400 && !isTransient(error)) base.current = await loadValue().catch(() => base.current);
      if (error.name !== "AbortError") setFailure({ error, isConflict, field: isConflict ? undefined : findField(error) });
    } finally {
      isSaving.current = false;
    }
  });

  const isReady = shown.value !== undefined && !isBlocked && !disabled;
  function submitted(event) {
    if (event.target !== element.current) return; // the event of a dialog's form within this form
    event.preventDefault();
    if (isReady) save(false);
  }
  function typed() {
    touch(true);
    if (failure && !failure.isConflict) setTimeout(setFailure, 0, (latest) => (latest === failure ? undefined : latest));
  }
  const submit = html`
    <button type="submit" class=${danger ? "danger" : ""} disabled=${!isReady} ...${busyAttributes(isBusy)}>${failure && isTransient(failure.error) ? "Try again" : action}</button>
  `;
  const fields = (value) => html`<${Fragment} key=${shown.round}>${typeof children === "function" ? children(value) : children}<//>`;
  return html`
    <form ref=${element} autocapitalize="off" onSubmit=${submitted} onInputCapture=${keepInitial} onInput=${typed} onChange=${() => touch(true)}
      onClick=${({ target }) => target.closest("[data-edits]") && typed()}>
      <${FormState.Provider} value=${{ element, failure, places, setBlocked }}>
        <${WhenLoaded} loaded=${{ ...loaded, data: shown.value, error: failure ? undefined : loaded.error }}>${fields}<//>
        ${failure && !places.has(failure.field) && html`
          <div data-failure>${failure.isConflict
            ? html`<${Conflict} onLoad=${() => loadValue().then(show, (error) => setFailure({ error }))} onOverwrite=${() => save(true)} />`
            : html`<${Problem} text=${failure.error.message} />`}</div>
        `}
        ${buttons({ submit, isChanged, undo: () => show(loaded.data ?? shown.value) })}
      <//>
    </form>
  `;
}

// Shows the refusal that belongs to the field `name` of the surrounding form, or else the message `otherwise`.
export function FieldProblem({ name, otherwise }) {
  const { failure, places } = useContext(FormState);
  useLayoutEffect(() => {
    places?.add(name);
    return () => places?.delete(name);
  }, [name]);
  if (failure?.field !== name) return otherwise && html`<${Problem} text=${otherwise} />`;
  return html`<div data-failure><${Problem} text=${failure.error.message} /></div>`;
}

// Shows what the server would do with the draft of the surrounding form. `load(formData, signal)` requests the plan, at
// first and after each edit, and `children(plan)` renders it. The form cannot be submitted while the plan is loading, or
// if the server refuses it.
export function Plan({ load, children }) {
  const { element, setBlocked } = useContext(FormState); // the form renders its context again after each edit
  const [draft, setDraft] = useState(); // the serialized fields whose plan is wanted
  const [typed, setTyped] = useState();
  useLayoutEffect(() => setTyped(serialize(element.current)));
  useEffect(() => {
    const timer = setTimeout(setDraft, draft === undefined ? 0 : PLAN_DELAY_MS, typed);
    return () => clearTimeout(timer);
  }, [typed]);
  const { data, error, reload } = useLoaded(async (signal) => {
    if (draft === undefined) return undefined;
    return element.current.matches(":valid") ? { plan: await load(new FormData(element.current), signal) } : {};
  }, [draft]);
  const isLoading = draft !== typed || (!data && !error);
  useLayoutEffect(() => {
    setBlocked(isLoading || Boolean(error));
    return () => setBlocked(false);
  }, [isLoading, error]);
  if (isLoading) return html`<p class="muted" aria-busy="true">Checking…</p>`;
  if (!error) return "plan" in data && html`<div role="status">${children(data.plan)}</div>`;
  return html`<${Problem} text=${error.message} />${isTransient(error) && html`<button type="button" class="secondary" onClick=${reload}>Try again</button>`}`;
}
