// The console's entry point: sign-in, navigation, and routing to the page that the URL selects.

import { html, render, useEffect, useRef, useState } from "./vendor/preact.js";
import { Buckets } from "./pages/buckets.js";
import { Changes } from "./pages/objects/changes.js";
import { Cluster } from "./pages/cluster/cluster.js";
import { Configuration } from "./pages/cluster/configuration.js";
import { Edges } from "./pages/edges.js";
import { Keys } from "./pages/encryption.js";
import { Logs } from "./pages/cluster/logs.js";
import { Objects } from "./pages/objects/objects.js";
import { Search } from "./pages/objects/search.js";
import { Overview } from "./pages/cluster/overview.js";
import { Groups } from "./pages/access/groups.js";
import { OwnKeys } from "./pages/access/own_keys.js";
import { Browse } from "./pages/bucket_snapshots/browse.js";
import { Diff } from "./pages/bucket_snapshots/diff.js";
import { Timeline } from "./pages/bucket_snapshots/timeline.js";
import { Policies } from "./pages/policies.js";
import { Settings } from "./pages/settings/settings.js";
import { SignIn } from "./pages/sign_in.js";
import { Targets } from "./pages/targets.js";
import { BackupBrowser } from "./pages/cluster/backup_browser.js";
import { Backups } from "./pages/cluster/backups.js";
import { Trace } from "./pages/cluster/trace.js";
import { Users } from "./pages/users.js";
import { callApi, hasPermission } from "./parts/api.js";
import { Dialogs } from "./parts/dialog.js";
import { LoadError, useCurrent } from "./parts/fields.js";
import { Icon, Logo } from "./parts/icons.js";
import { Notices } from "./parts/notices.js";
import { useAllowedIamPages } from "./parts/allowed_pages.js";
import { routeUrl, useRoute } from "./parts/route.js";
import { mayDrop } from "./parts/unsaved.js";
import { useSession } from "./session.js";
import { Uploads } from "./uploads/panel.js";

const STATUS_POLL_MS = 10000;

// All pages, by the first segment of the route. `needs` is the administrative action that a page requires.
const PAGES = {
  overview: { title: "Overview", icon: "overview", view: Overview, needs: "ReadStatus" },
  buckets: { title: "Buckets", icon: "bucket", view: (props) => (props.route.name ? html`<${Objects} ...${props} />` : html`<${Buckets} ...${props} />`) },
  changes: { title: "Changes", view: Changes },
  search: { title: "Search", view: Search },
  settings: { title: "Settings", view: Settings },
  timeline: { title: "Timeline", view: Timeline },
  past: { title: "Earlier state", view: Browse },
  diff: { title: "Changes", view: Diff },
  users: { title: "Users", icon: "users", view: Users, needs: "ReadUsers" },
  groups: { title: "Groups", icon: "group", view: Groups, needs: "ReadUsers" },
  policies: { title: "Policies", icon: "policy", view: Policies, needs: "ReadUsers" },
  cluster: { title: "Cluster", icon: "host", view: Cluster, needs: "ReadStatus" },
  backups: { title: "Backups", icon: "restore", view: Backups, needs: "ReadStatus" },
  backup: { title: "Backup", view: BackupBrowser, needs: "RestoreObjects" },
  requests: { title: "Requests", icon: "search", view: Trace, needs: "TraceRequests" },
  logs: { title: "Logs", icon: "file", view: Logs, needs: "TraceRequests" },
  targets: { title: "Targets", icon: "send", view: Targets, needs: "ReadTargets" },
  edges: { title: "Edges", icon: "globe", view: Edges, needs: "ReadStatus" },
  encryption: { title: "Encryption", icon: "key", view: Keys, needs: "ReadNamedKeys" },
  configuration: { title: "Settings", icon: "settings", view: Configuration, needs: "ManageSettings" },
  keys: { title: "My keys", icon: "person", view: OwnKeys },
};

const PageNotFound = () => html`
  <main><div class="empty"><strong>Page not found</strong><a href=${routeUrl(["buckets"])}>Go to Buckets</a></div></main>
`;

function Frame({ session, onSignOut }) {
  const route = useRoute();
  const current = route.page || (hasPermission(session, "ReadStatus") ? "overview" : "buckets");
  const page = PAGES[current];
  const content = useRef();
  const status = useCurrent((signal) => (hasPermission(session, "ReadStatus") ? callApi("GET", "/operator/status", undefined, { signal }) : null), [], STATUS_POLL_MS);
  const state = status.error ? "unavailable" : status.data?.state;
  const pageKey = `${route.page}/${route.name}`;

  useEffect(() => {
    document.title = `${route.name || page?.title || "Trilith"} – Trilith`;
  }, [pageKey]);
  const [isMenuOpen, setMenuOpen] = useState(false); // the phone menu, which holds all pages after the fourth
  useEffect(() => setMenuOpen(false), [pageKey]);
  const isFirst = useRef(true);
  useEffect(() => { // move the focus, so that screen readers and Tab start at the new page
    if (!isFirst.current) content.current.focus({ preventScroll: true });
    isFirst.current = false;
  }, [pageKey]);

  const isPageAllowed = useAllowedIamPages(session, {
    ...(hasPermission(session, "ReadUsers") && { groups: "ListGroups", policies: "ListPolicies" }),
    ...(!session.role && !session.dn && !session.issuer && { keys: "ListAccessKeys" }),
  });
  const mayOpen = ({ needs }) => !needs || hasPermission(session, needs);
  const menuPages = Object.entries(PAGES).filter(([name, one]) => one.icon && isPageAllowed(name) && mayOpen(one));
  const View = page && mayOpen(page) ? page.view : PageNotFound;
  const isCurrent = (name) => name === (current === "backup" ? "backups" : current) || (name === "buckets" && ["search", "settings", "changes", "timeline", "past", "diff"].includes(current));
  return html`
    <div class="frame">
      <a class="skip" href="#content" onClick=${(event) => { event.preventDefault(); content.current.focus(); }}>Skip to content</a>
      <header class="top"><a class="brand" href="#/"><${Logo} /> Trilith</a></header>
      <nav aria-label="Pages" class=${isMenuOpen ? "open" : ""}>
        <ul>
          ${menuPages.map(([name, { title, icon }]) => html`
            <li><a href=${routeUrl([name])} aria-current=${isCurrent(name) ? "page" : undefined}>
              <${Icon} name=${icon} /><span>${title}</span>
              ${name === "overview" && state && state !== "ok" && html`<span class="dot ${state}" title="Needs attention"><span class="hidden">, needs attention</span></span>`}
            </a></li>
          `)}
          ${menuPages.length > 5 && html`
            <li class="more"><button aria-expanded=${isMenuOpen ? "true" : "false"} onClick=${() => setMenuOpen(!isMenuOpen)}><${Icon} name="menu" /><span>More</span></button></li>
          `}
        </ul>
      </nav>
      <div class="account">
        <span title=${session.role ? `${session.name}, with the role ${session.role}` : (session.dn ?? session.issuer ?? `Access key ${session.access_key}`)}>${session.name}</span>
        <button class="quiet" aria-label="Sign out" title="Sign out" onClick=${() => mayDrop() && onSignOut()}><${Icon} name="out" /></button>
      </div>
      <div class="content" id="content" tabindex="0" ref=${content}>
        <${View} key=${current === "buckets" ? current : pageKey} session=${session} route=${route} status=${status} />
      </div>
      <${Dialogs} route=${route} />
      <${Uploads} />
      <${Notices} />
    </div>
  `;
}

function Console() {
  const { session, ending, error, load, begin, signOut } = useSession();
  if (error) return html`<main class="centered"><${LoadError} error=${error} retry=${load} /></main>`;
  if (session === undefined) return null;
  if (session === null) return html`<${SignIn} ending=${ending} onSession=${begin} />`;
  return html`<${Frame} key=${session.access_key} session=${session} onSignOut=${signOut} />`;
}

render(html`<${Console} />`, document.getElementById("app"));
