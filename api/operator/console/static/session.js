// The session of this browser. All tabs share its cookie, so they sign in and out together. Nothing that the console has
// stored or shown for one person remains for the next.

import { useEffect, useRef, useState } from "./vendor/preact.js";
import { isSsoCallback } from "./pages/sign_in.js";
import { callApi, onSessionExpired } from "./parts/api.js";
import { notifyError } from "./parts/notices.js";
import { replaceRoute } from "./parts/route.js";
import { abortUploads, forgetUploads, hasUnfinishedUploads } from "./uploads/queue.js";

const OWNER_STORAGE_KEY = "trilith-owner"; // localStorage key for the ARN of the person whose uploads are stored

const otherTabs = new BroadcastChannel("trilith-session");

function forgetPerson() {
  forgetUploads();
  replaceRoute([]);
}

// Returns { session, ending, error, load, begin, signOut }. `session` is undefined while it loads, and null if nobody is
// signed in. `ending` says how the last session ended: { byUser, byIssuer, warning }.
export function useSession() {
  const [state, setState] = useState({ session: isSsoCallback() ? null : undefined });
  const shownOwner = useRef(); // after an expiry, the same person continues on the same page, with their uploads

  function adopt(session) {
    if (shownOwner.current && shownOwner.current !== session.arn) forgetPerson();
    if (localStorage.getItem(OWNER_STORAGE_KEY) !== session.arn) forgetUploads();
    localStorage.setItem(OWNER_STORAGE_KEY, session.arn);
    shownOwner.current = session.arn;
    setState({ session });
  }
  function end(how) {
    if (how.byUser) {
      forgetPerson();
      localStorage.removeItem(OWNER_STORAGE_KEY);
      shownOwner.current = undefined;
    }
    setState(({ session, ending }) => ({ session: null, ending: session ? { byIssuer: session.role ?? session.issuer, ...how } : ending && { ...ending, ...(how.byUser && how) } }));
  }
  function load() {
    setState(({ session }) => ({ session }));
    callApi("GET", "/session").then(adopt, (error) => error.status !== 401 && setState({ error }));
  }
  function begin(session) {
    adopt(session);
    otherTabs.postMessage("signed in");
  }
  async function signOut() {
    if (hasUnfinishedUploads() && !confirm("Signing out cancels your unfinished uploads. Sign out?")) return;
    await abortUploads();
    const failure = await callApi("DELETE", "/session").then(() => undefined, (error) => error);
    // The server removes the cookie even if it cannot revoke the session.
    if (failure && (await callApi("GET", "/session").catch((error) => error)).status !== 401) {
      notifyError(failure);
      return;
    }
    end({ byUser: true, warning: failure?.message });
    otherTabs.postMessage("signed out");
  }

  onSessionExpired(() => end({ byUser: false }));
  useEffect(() => {
    otherTabs.onmessage = ({ data }) => (data === "signed out" ? end({ byUser: true }) : load());
    if (state.session === undefined) load();
  }, []);
  return { ...state, load, begin, signOut };
}
