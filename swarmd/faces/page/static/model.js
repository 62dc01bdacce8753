import { hasEnded } from "./facts.js";
const HAPPENINGS_MAX = 2000;
export class Swarm {
    nodes = new Map();
    services = new Map();
    tasks = new Map();
    networks = new Map();
    happenings = [];
    cluster = null;
    certificates = new Map();
    self = "";
    warnings = [];
    lost = "";
    heard = 0;
    #revision = 0;
    #revisions = new Map();
    #byNode = new Groups();
    #byService = new Groups();
    revisionOf(node) {
        return this.#revisions.get(node) ?? 0;
    }
    tasksOn(node) {
        return this.#byNode.get(node);
    }
    tasksOf(service) {
        return this.#byService.get(service);
    }
    putTask(task) {
        const before = this.tasks.get(task.id);
        if (before && before.version > task.version)
            return;
        if (before && before.version === task.version && before.since === task.since)
            return;
        this.#store(this.#judge(task));
    }
    #judge(task) {
        const told = task.told ?? task.state;
        const isLeft = this.nodes.get(task.node)?.state === "down" && !hasEnded({ ...task, state: told });
        const state = isLeft ? "unknown" : told;
        return state === task.state ? task : { ...task, state, told };
    }
    #store(task) {
        this.removeTask(task.id);
        this.tasks.set(task.id, task);
        this.#byNode.add(task.node, task);
        this.#byService.add(task.service, task);
        this.#touch(task.node);
    }
    removeTask(id) {
        const before = this.tasks.get(id);
        if (!before)
            return;
        this.tasks.delete(id);
        this.#byNode.remove(before.node, id);
        this.#byService.remove(before.service, id);
        this.#touch(before.node);
    }
    listTasks(tasks, inScope = () => true) {
        const listed = new Set(tasks.map((task) => task.id));
        for (const task of [...this.tasks.values()]) {
            if (inScope(task) && !listed.has(task.id))
                this.removeTask(task.id);
        }
        for (const task of tasks)
            this.putTask(task);
    }
    listNodes(nodes, asked) {
        for (const id of replace(this.nodes, nodes, asked)) {
            this.#touch(id);
            for (const task of this.tasksOn(id)) {
                const judged = this.#judge(task);
                if (judged !== task)
                    this.#store(judged);
            }
        }
    }
    listServices(services, asked) {
        replace(this.services, services, asked);
    }
    listNetworks(networks, asked) {
        replace(this.networks, networks, asked);
    }
    happened(happening) {
        this.happenings.push(happening);
        if (this.happenings.length > HAPPENINGS_MAX)
            this.happenings.shift();
    }
    #touch(node) {
        this.#revision += 1;
        this.#revisions.set(node, this.#revision);
    }
}
const order = (a, b) => (a < b ? -1 : a > b ? 1 : 0);
class Groups {
    #groups = new Map();
    #sorted = new Map();
    add(key, task) {
        const group = this.#groups.get(key) ?? new Map();
        this.#groups.set(key, group.set(task.id, task));
        this.#sorted.delete(key);
    }
    remove(key, id) {
        this.#groups.get(key)?.delete(id);
        this.#sorted.delete(key);
    }
    get(key) {
        const found = this.#sorted.get(key);
        if (found)
            return found;
        const sorted = [...(this.#groups.get(key)?.values() ?? [])].sort((a, b) => order(a.service, b.service) || a.slot - b.slot || b.created - a.created);
        this.#sorted.set(key, sorted);
        return sorted;
    }
}
function replace(kept, listed, asked) {
    const changed = [];
    const found = new Set(listed.map((item) => item.id));
    for (const id of asked ?? [...kept.keys()]) {
        if (!found.has(id) && kept.delete(id))
            changed.push(id);
    }
    for (const item of listed) {
        const before = kept.get(item.id);
        if (before?.version !== undefined && before.version > (item.version ?? 0))
            continue;
        if (before && same(before, item))
            continue;
        kept.set(item.id, item);
        changed.push(item.id);
    }
    return changed;
}
function same(before, after) {
    if (before.version === undefined || before.version !== after.version)
        return false;
    const [one, other] = [before, after];
    return one.leader === other.leader && one.reachability === other.reachability;
}
const NAMES = new Intl.Collator("en", { numeric: true });
export function byName(found) {
    return [...found.values()].sort((a, b) => NAMES.compare(a.name, b.name) || order(a.id, b.id));
}
