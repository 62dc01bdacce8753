// The objects of the swarm as the page keeps them, read from the JSON of the Docker Engine API.
//
// Only what a view shows is kept, because 5,000 tasks are several megabytes of JSON. The JSON comes
// from engines of many versions, so every field may be missing.

export type Json = { readonly [name: string]: unknown };

export interface Node {
  readonly id: string;
  readonly version: number;
  readonly name: string;
  readonly manager: boolean;
  readonly leader: boolean;
  readonly reachability: string;
  readonly availability: string;
  /** Whether swarmd is moving its tasks away. It is paused meanwhile. */
  readonly draining: boolean;
  readonly state: string;
  readonly message: string;
  readonly address: string;
  readonly managerAddress: string;
  readonly cpus: number;
  readonly memory: number;
  readonly platform: string;
  readonly engine: string;
  /** The version of swarmd; empty on a Docker Engine. */
  readonly swarmd: string;
  /** Whether it can be part of overlay networks. */
  readonly overlay: boolean;
  readonly labels: Readonly<Record<string, string>>;
  readonly root: string;
  readonly issuer: string;
  readonly created: number;
  readonly spec: Json;
}

export interface UpdateStatus {
  readonly state: string;
  readonly started: number;
  readonly completed: number;
  readonly message: string;
}

export interface Service {
  readonly id: string;
  readonly version: number;
  readonly name: string;
  readonly mode: "replicated" | "global" | "replicated-job" | "global-job";
  readonly replicas: number;
  /** Whether it is a job that runs by the clock, and has no tasks in between. */
  readonly scheduled: boolean;
  /** How often a job was started. Its former tasks are kept. */
  readonly iteration: number;
  readonly image: string;
  readonly ports: readonly string[];
  readonly networks: readonly string[];
  readonly addresses: readonly (readonly [network: string, address: string])[];
  readonly created: number;
  readonly updated: number;
  readonly update: UpdateStatus | null;
  readonly spec: Json;
  readonly previous: Json | null;
}

export interface Task {
  readonly id: string;
  readonly version: number;
  readonly service: string;
  readonly node: string;
  readonly slot: number;
  /** The start of its job that it belongs to. */
  readonly iteration: number;
  /** "unknown" if it had not ended when its node went down. */
  readonly state: string;
  /** The state that its node told last, if that is not known to last. */
  readonly told?: string;
  readonly desired: string;
  readonly since: number;
  readonly created: number;
  readonly error: string;
  readonly exit: number;
  readonly image: string;
  readonly cpus: number;
  readonly memory: number;
  readonly addresses: readonly (readonly [network: string, address: string])[];
}

export interface Network {
  readonly id: string;
  readonly name: string;
  readonly driver: string;
  readonly ingress: boolean;
  readonly internal: boolean;
  readonly attachable: boolean;
  readonly encrypted: boolean;
  readonly subnets: readonly { readonly subnet: string; readonly gateway: string }[];
  readonly created: number;
}

export interface Cluster {
  readonly id: string;
  readonly version: number;
  readonly created: number;
  readonly root: string;
  readonly issuer: string;
  readonly rotating: boolean;
  readonly certificateLife: number;
  readonly locked: boolean;
}

export interface User {
  readonly name: string;
  readonly role: string;
  /** The stacks that a deployer may change. */
  readonly stacks: readonly string[];
}

/** Billionths of a CPU, and bytes. */
export interface Usage {
  readonly cpus: number;
  readonly memory: number;
}

export interface DrainTask {
  readonly id: string;
  readonly name: string;
  readonly service: string;
  readonly state: string;
  readonly reason: string;
}

export interface Drain {
  readonly node: string;
  readonly deadline: number;
  readonly timedOut: boolean;
  readonly left: number;
  /** The most tasks that this page has seen left. The daemon does not tell how many there were. */
  readonly most: number;
  readonly moving: number;
  readonly tasks: readonly DrainTask[];
}

/** The summary of a stack's revisions. A number of 0 stands for none. */
export interface Stack {
  readonly name: string;
  /** The newest revision, and what has become of it. */
  readonly revision: number;
  readonly outcome: string;
  /** The revision of each service by its name. */
  readonly services: ReadonlyMap<string, number>;
  /** Whether they are on different revisions, although no deploy is writing. */
  readonly isMixed: boolean;
  /** The revision that a rollback restores by default. */
  readonly rollbackTo: number;
}

export interface Run {
  readonly iteration: number;
  readonly trigger: string;
  readonly started: number;
  readonly ended: number;
  readonly result: string;
  readonly error: string;
}

export interface Schedule {
  readonly service: string;
  readonly expression: string;
  readonly zone: string;
  readonly overlap: string;
  readonly next: number;
  /** What is wrong with its labels. */
  readonly error: string;
  readonly skipped: number;
  readonly skipReason: string;
  /** The newest first. */
  readonly runs: readonly Run[];
}

export const sub = (value: unknown, name: string): Json => {
  const found = (value as Json | null | undefined)?.[name];
  return typeof found === "object" && found !== null ? (found as Json) : {};
};
export const text = (value: Json, name: string): string => {
  const found = value[name];
  return typeof found === "string" ? found : "";
};
export const number = (value: Json, name: string): number => {
  const found = value[name];
  return typeof found === "number" ? found : 0;
};
export const items = (value: Json, name: string): readonly Json[] => {
  const found = value[name];
  return Array.isArray(found) ? (found as Json[]) : [];
};
export const strings = (value: Json, name: string): string[] => items(value, name).map(String);

/** Return a time in milliseconds, 0 if it is missing or the zero time of Go. */
export function time(value: Json, name: string): number {
  const found = text(value, name);
  return found === "" || found.startsWith("0001-") ? 0 : Date.parse(found) || 0;
}

const version = (value: Json): number => number(sub(value, "Version"), "Index");

export function node(json: Json): Node {
  const spec = sub(json, "Spec");
  const description = sub(json, "Description");
  const status = sub(json, "Status");
  const manager = sub(json, "ManagerStatus");
  const platform = sub(description, "Platform");
  const resources = sub(description, "Resources");
  const tls = sub(description, "TLSInfo");
  const engine = sub(description, "Engine");
  const id = text(json, "ID");
  return {
    id,
    version: version(json),
    name: text(description, "Hostname") || id.slice(0, 12),
    manager: text(spec, "Role") === "manager",
    leader: manager["Leader"] === true,
    reachability: text(manager, "Reachability"),
    availability: text(spec, "Availability") || "active",
    draining: text(spec, "Availability") === "pause" && "swarmd.drain" in sub(spec, "Labels"),
    state: text(status, "State") || "unknown",
    message: text(status, "Message"),
    address: text(status, "Addr"),
    managerAddress: text(manager, "Addr"),
    cpus: number(resources, "NanoCPUs"),
    memory: number(resources, "MemoryBytes"),
    platform: [text(platform, "OS"), text(platform, "Architecture")].filter(Boolean).join(" "),
    engine: text(engine, "EngineVersion"),
    swarmd: text(sub(engine, "Labels"), "swarmd.version"),
    overlay: items(engine, "Plugins").some((plugin) => text(plugin, "Name") === "overlay"),
    labels: sub(spec, "Labels") as Readonly<Record<string, string>>,
    root: text(tls, "TrustRoot"),
    issuer: text(tls, "CertIssuerPublicKey") + text(tls, "CertIssuerSubject"),
    created: time(json, "CreatedAt"),
    spec,
  };
}

export function service(json: Json): Service {
  const spec = sub(json, "Spec");
  const template = sub(spec, "TaskTemplate");
  const endpoint = sub(json, "Endpoint");
  const networks = [...items(template, "Networks"), ...items(spec, "Networks")];
  return {
    id: text(json, "ID"),
    version: version(json),
    name: text(spec, "Name"),
    ...mode(sub(spec, "Mode")),
    scheduled: "Schedule" in json,
    iteration: number(sub(sub(json, "JobStatus"), "JobIteration"), "Index"),
    image: text(sub(template, "ContainerSpec"), "Image"),
    ports: items(endpoint, "Ports").map(port),
    networks: networks.map((item) => text(item, "Target")),
    addresses: items(endpoint, "VirtualIPs").map((ip) => [text(ip, "NetworkID"), text(ip, "Addr")]),
    created: time(json, "CreatedAt"),
    updated: time(json, "UpdatedAt"),
    update: update(sub(json, "UpdateStatus")),
    spec,
    previous: json["PreviousSpec"] ? sub(json, "PreviousSpec") : null,
  };
}

function mode(json: Json): Pick<Service, "mode" | "replicas"> {
  if (json["Global"]) return { mode: "global", replicas: 0 };
  if (json["GlobalJob"]) return { mode: "global-job", replicas: 0 };
  const job = sub(json, "ReplicatedJob");
  if (json["ReplicatedJob"]) {
    return { mode: "replicated-job", replicas: number(job, "TotalCompletions") };
  }
  return { mode: "replicated", replicas: number(sub(json, "Replicated"), "Replicas") };
}

/** Return a published port in words. Without a note, it is a port of the routing mesh. */
export function port(json: Json): string {
  const published = number(json, "PublishedPort");
  const target = `${number(json, "TargetPort")}/${text(json, "Protocol") || "tcp"}`;
  const where = text(json, "PublishMode") === "host" ? " (only on the task's node)" : "";
  return (published ? `${published} → ${target}` : target) + where;
}

function update(json: Json): UpdateStatus | null {
  const state = text(json, "State");
  if (state === "") return null;
  const started = time(json, "StartedAt");
  return { state, started, completed: time(json, "CompletedAt"), message: text(json, "Message") };
}

export function task(json: Json): Task {
  const spec = sub(json, "Spec");
  const status = sub(json, "Status");
  const reserved = sub(sub(spec, "Resources"), "Reservations");
  return {
    id: text(json, "ID"),
    version: version(json),
    service: text(json, "ServiceID"),
    node: text(json, "NodeID"),
    slot: number(json, "Slot"),
    iteration: number(sub(json, "JobIteration"), "Index"),
    state: text(status, "State"),
    desired: text(json, "DesiredState"),
    since: time(status, "Timestamp"),
    created: time(json, "CreatedAt"),
    error: text(status, "Err"),
    exit: number(sub(status, "ContainerStatus"), "ExitCode"),
    image: text(sub(spec, "ContainerSpec"), "Image"),
    cpus: number(reserved, "NanoCPUs"),
    memory: number(reserved, "MemoryBytes"),
    addresses: items(json, "NetworksAttachments").flatMap(attached),
  };
}

/** Read a task from the list at the start of swarmd's stream. `task_row` of the daemon writes it. */
export function row(values: Json): Task {
  return {
    id: values[0],
    version: values[1],
    service: values[2],
    node: values[3],
    slot: values[4],
    iteration: values[5],
    state: values[6],
    desired: values[7],
    since: values[8],
    created: values[9],
    error: values[10],
    exit: values[11],
    image: values[12],
    cpus: values[13],
    memory: values[14],
    addresses: values[15],
  } as Task;
}

function attached(json: Json): [string, string][] {
  const network = text(sub(json, "Network"), "ID");
  const found = json["Addresses"];
  return Array.isArray(found) ? found.map((address) => [network, String(address)]) : [];
}

export function network(json: Json): Network {
  return {
    id: text(json, "Id"),
    name: text(json, "Name"),
    driver: text(json, "Driver"),
    ingress: json["Ingress"] === true,
    internal: json["Internal"] === true,
    attachable: json["Attachable"] === true,
    encrypted: "encrypted" in sub(json, "Options"),
    subnets: items(sub(json, "IPAM"), "Config").map((part) => {
      return { subnet: text(part, "Subnet"), gateway: text(part, "Gateway") };
    }),
    created: time(json, "Created"),
  };
}

export function cluster(json: Json): Cluster {
  const spec = sub(json, "Spec");
  const tls = sub(json, "TLSInfo");
  return {
    id: text(json, "ID"),
    version: version(json),
    created: time(json, "CreatedAt"),
    root: text(tls, "TrustRoot"),
    issuer: text(tls, "CertIssuerPublicKey") + text(tls, "CertIssuerSubject"),
    rotating: json["RootRotationInProgress"] === true,
    certificateLife: number(sub(spec, "CAConfig"), "NodeCertExpiry") / 1e6,
    locked: sub(spec, "EncryptionConfig")["AutoLockManagers"] === true,
  };
}

export function user(json: Json): User {
  return { name: text(json, "Name"), role: text(json, "Role"), stacks: strings(json, "Stacks") };
}

export function usage(json: Json): Usage {
  return { cpus: number(json, "NanoCPUs"), memory: number(json, "MemoryBytes") };
}

/** Read a drain. `before`: the drains of the last reading, by node id. */
export function drain(json: Json, before: ReadonlyMap<string, Drain>): Drain {
  const [node, left] = [text(json, "NodeID"), number(json, "Left")];
  return {
    node,
    deadline: time(json, "Deadline"),
    timedOut: json["TimedOut"] === true,
    left,
    most: Math.max(left, before.get(node)?.most ?? 0),
    moving: number(json, "Moving"),
    tasks: items(json, "Tasks").map((task) => ({
      id: text(task, "ID"),
      name: text(task, "Name"),
      service: text(task, "ServiceID"),
      state: text(task, "State"),
      reason: text(task, "Reason"),
    })),
  };
}

export function stack(json: Json): Stack {
  const services = sub(json, "Services");
  return {
    name: text(json, "Name"),
    revision: number(json, "Revision"),
    outcome: text(json, "Outcome"),
    services: new Map(Object.keys(services).map((name) => [name, number(services, name)])),
    isMixed: json["Mixed"] === true && json["Locked"] !== true,
    rollbackTo: number(json, "RollbackTo"),
  };
}

export function schedule(json: Json): Schedule {
  return {
    service: text(json, "ServiceID"),
    expression: text(json, "Expression"),
    zone: text(json, "TimeZone"),
    overlap: text(json, "Overlap"),
    next: time(json, "NextRun"),
    error: text(json, "Error"),
    skipped: time(sub(json, "LastSkipped"), "At"),
    skipReason: text(sub(json, "LastSkipped"), "Reason"),
    runs: items(json, "Runs").map((run) => ({
      iteration: number(run, "Iteration"),
      trigger: text(run, "Trigger"),
      started: time(run, "StartedAt"),
      ended: time(run, "EndedAt"),
      result: text(run, "Result"),
      error: text(run, "Error"),
    })),
  };
}
