// The broker's answers, as `state.rs` and `trace` in `page.rs` make them. Only the type check reads this file.

interface State {
  refresh_ms: number;
  broker: Broker;
  attention: { summary: string | null; problems: Problem[]; omitted: number; notes: Problem[]; notes_omitted: number };
  charts: Record<"tenants" | "drops" | "sessions" | "agents" | "queues", Chart>;
  map: Fabric | null;
  table: Table | null;
}

interface Broker {
  node: string;
  fabric: string;
  version: string;
  uptime_s: number;
  is_leaving: boolean;
  is_controller: boolean;
  backup_age_s: number | null;
  cell: { role: string; active: string | null; answers: boolean; takeovers: number; problem: string | null } | null;
  bundle_version: number;
  bundle_revision: string;
  bundle_ends: number;
  certificate_ends: number;
  brokers: number;
  reachable: number;
  edges: number;
  edges_up: number;
  tenants: number;
  sessions: number;
  memory_bytes: number;
  memory_bytes_max: number;
  stored_bytes: number;
  /** Null unless the broker is a site. */
  outlook: Outlook | null;
}

interface Outlook {
  new_sessions_until: number;
  limited_by: string;
  disk_room_bytes: number | null;
  disk_lasts_s: number | null;
  /** The site whose quota ends first. */
  sites: { tenant: string; site: string; quota_lasts_s: number | null }[];
}

interface Problem {
  level: "critical" | "warning" | "note";
  title: string;
  cause: string;
  command: string;
  place: string | null;
  since_s: number | null;
  last_s: number | null;
}

interface Chart {
  ages_ms: number[];
  total: number[];
  /** A value is null where its part was too small to be kept. */
  lines: { name: string; values: (number | null)[] }[];
}

interface Fabric {
  brokers: { name: string; reachable: boolean; is_away: boolean; is_critical: boolean }[];
  edges: Edge[];
  /** Tenants that can be selected. */
  tenants: string[];
  /** Null unless a tenant is selected. */
  highlight: { tenant: string; brokers: string[]; edges: string[]; without_path: string[] } | null;
}

interface Edge {
  name: string;
  ends: [string, string];
  state: string;
  /** Null for the edges of other brokers. */
  bytes_per_s: number | null;
}

type Row = Record<string, string | number | null>;

interface Table {
  total: number;
  found: number;
  omitted: number;
  rows: Row[];
  /** Only the table of devices has these. */
  holders?: Table;
  /** Only the table of edges has these. */
  shares?: Table;
  lines?: Table;
}

/** Search, order and length of a table. */
interface Choice {
  find: string;
  sort: string;
  reverse: boolean;
  rows: number;
}

interface Step {
  node: string;
  tenant: string;
  subject: string;
  class: string;
  subscriber_count: number;
  observer_count: number;
  subscribers: { agent: string | null; session_name: string; filter: string; queue: string | null; backlog_bytes: number }[];
  home: string | null;
  site?: string | null;
  is_request: boolean;
  onward: { edge: string; to: string; is_relay: boolean; targets: string[]; queued_bytes: number }[];
  queues: { edge: string | null; delay_ms: number; text: string }[];
  stops: { cause: string; text: string }[];
  similar: string[];
  notes: string[];
}
