// The parts of the API's answers that the dashboard uses, for `tsc`. `openapi.json` describes all fields.

interface Rights {
  may_inspect: boolean;
  may_change: boolean;
}

interface Coordinator {
  address: string;
  leads: boolean;
  votes: boolean;
  silent: boolean;
  release: string;
}

interface Capacity {
  memory_used: number;
  memory_capacity: number;
  disk_used: number;
  disk_capacity: number;
}

interface Cluster extends Capacity {
  cluster: string;
  release: string;
  epoch: number;
  block_size: number;
  healthy: boolean;
  problems: string[];
  advice: string[];
  coordinators: Coordinator[];
  nodes: number;
  serving_nodes: number;
  mounts: number;
}

interface CacheNode {
  id: number;
  address: string;
  zone: string;
  state: "joining" | "active" | "draining" | "left" | "dead";
  release: string;
  heartbeat_age_ms: number | null;
  unreachable: string | null;
  changed: boolean | null;
  hit_ratio: number | null;
  stats: Capacity & {
    served_bytes: number;
    disks_not_read: number;
    disks_not_written: number;
    disks_full: number;
    drain_left: number;
  };
}

interface Mount {
  path: string;
  ufs: string;
  options: Record<string, string>;
}

interface RingNode {
  id: number;
  zone: string;
  weight: number;
  share: number;
}

type JobKind = "load" | "free" | "pin" | "unpin";

interface JobSpec {
  kind: JobKind;
  paths: string[];
  list?: string | null;
  replicas?: number;
  pin?: boolean;
  metadata_only?: boolean;
  max_rate?: number | null;
  force?: boolean;
}

interface Failure {
  path: string;
  reason: string;
}

interface Job {
  id: number;
  spec: JobSpec;
  state: "queued" | "running" | "done" | "failed" | "cancelled";
  by: string;
  created_ms: number;
  ended_ms: number | null;
  node: number | null;
  attempt: number;
  waits_for: string | null;
  progress: {
    phase: "listing" | "working" | "checking";
    total_files: number;
    total_bytes: number;
    done_files: number;
    done_bytes: number;
    changed_bytes: number;
    bytes_per_second: number;
    seconds_left: number | null;
    failed_paths: number;
    failures: Failure[];
  };
}

interface PinnedLoad {
  path: string;
  replicas: number;
  summary: string;
  remedy: string | null;
  restore_in_seconds: number | null;
}

interface CachedAtNode {
  node: number;
  memory_bytes: number;
  disk_bytes: number;
}

interface CachedReport {
  path: string;
  files: number;
  bytes: number;
  cached_files: number;
  cached_bytes: number;
  cached_percent: number;
  memory_bytes: number;
  disk_bytes: number;
  pinned_bytes: number;
  nodes: CachedAtNode[];
  silent_nodes: number[];
  failures: Failure[];
  complete: boolean;
}

interface Usage {
  read_bytes: number;
  client_memory_bytes: number;
  client_disk_bytes: number;
  node_memory_bytes: number;
  node_disk_bytes: number;
  missed_bytes: number;
  wait_us: number;
  store_reads: number;
  store_lists: number;
  store_writes: number;
  store_deletes: number;
  store_read_bytes: number;
}

interface UsageRow {
  name: string;
  total: Usage;
  per_minute: Usage;
  cost: number | null;
}

interface UsageTables {
  since_ms: number;
  mounts: UsageRow[];
  clients: UsageRow[];
  nodes: UsageRow[];
  prefixes: UsageRow[];
}

/** The changes of a write-back mount that its store lacks. */
interface Backlog {
  mount: string;
  layout: string;
  records: number;
  bytes: number;
  degraded: number;
  unreadable: number;
  is_full: boolean;
  oldest: { path: string; age_ms: number } | null;
  blocked: string | null;
  conflicts: number;
}

interface StoreHealth {
  mount: string;
  state: "idle" | "ok" | "bypassed" | "throttling" | "refusing" | "failing";
  since_ms: number | null;
  nodes: number[];
  clients: number;
  last_error: string | null;
  slow_opens: boolean;
}

interface Graph {
  title: string;
  unit: string;
  svg: string;
  series: { name: string; colour: string; latest: number | null }[];
}

interface ClientGroup {
  name: string;
  release: string;
  processes: number;
  bytes_per_second: number;
}

interface BrowsedEntry {
  name: string;
  kind: string;
  size: number | null;
  cached: CachedReport;
}

interface BrowsedPage {
  entries: BrowsedEntry[];
  has_more: boolean;
}

/** The answer of each route that is polled. */
interface Answers {
  session: Rights;
  cluster: Cluster;
  nodes: CacheNode[];
  mounts: Mount[];
  ring: { epoch: number; nodes: RingNode[] };
  jobs: Job[];
  pins: string[];
  "pinned-loads": PinnedLoad[];
  usage: UsageTables;
  stores: StoreHealth[];
  graphs: Graph[];
  clients: ClientGroup[];
  "write-back": Backlog[];
}

/** The content of an element. Strings become text; `null`, `undefined` and `false` show nothing. */
type Content = Node | string | null | undefined | false | Content[];

/** The notice after an action. The tone "warn" is for one that has changed nothing. */
interface Outcome {
  text: string;
  tone?: "warn";
}

/** One page of the dashboard. */
interface View {
  title: string;
  /** Fetches the data of the view. Returns a function that draws it, which may be called many times. */
  load(cluster: Cluster): Promise<() => Content>;
  /** Ends the view's work when the user leaves it. */
  close?(): void;
}

/** A column of a table. */
interface Column<Row> {
  title: string;
  cell(row: Row): Content;
  /** Returns the value to sort by. Without it, the column cannot be sorted. */
  order?(row: Row): number | string;
  /** Numbers are aligned to the right, and sorted with the largest first. On a phone, wide cells take a whole line. */
  kind?: "number" | "wide" | "actions";
}
