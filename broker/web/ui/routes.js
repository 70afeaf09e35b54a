// The areas of the console, in the order of the sidebar.
//
// `pages/PATH.js` exports `page` for `#/PATH`, and `detail` for `#/PATH/NAME` if there is such a page. The icon has
// the name of the path. `key` opens the area after `g`.

export const ROUTES = [
  { path: "overview", label: "Overview", key: "o" },
  { path: "alerts", label: "Alerts", key: "a" },
  { path: "history", label: "History", key: "h" },
  { path: "flow", label: "Flow", key: "f" },
  { path: "topics", label: "Topics", key: "t", group: "Data" },
  { path: "groups", label: "Groups", key: "g", group: "Data" },
  { path: "schemas", label: "Schemas", key: "m", group: "Data" },
  { path: "transactions", label: "Transactions", key: "x", group: "Data" },
  { path: "find", label: "Find", key: "s", group: "Data" },
  { path: "pipelines", label: "Pipelines", key: "p", group: "Streams" },
  { path: "sql", label: "SQL", key: "q", group: "Streams" },
  { path: "nodes", label: "Nodes", key: "n", group: "Cluster" },
  { path: "clients", label: "Clients", key: "c", group: "Cluster" },
  { path: "users", label: "Users", key: "u", group: "Access" },
  { path: "acls", label: "ACLs", key: "l", group: "Access" },
  { path: "quotas", label: "Quotas", key: "r", group: "Access" },
];

/** The route of the area in an address; the first one has the address `#/`. */
export const routeOf = (area) => (area ? ROUTES.find((route) => route.path === area) : ROUTES[0]);
export const hrefOfRoute = (route) => (route === ROUTES[0] ? "#/" : `#/${route.path}`);
