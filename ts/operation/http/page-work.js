// The live page's cards of jobs and rosters. The page includes this file as a classic script, without its import.
import { $, draw, element, fill, names, note, opener, read, set, short, state } from './page-helpers.js'

/** @import { JobDetails, JobKey, JobName, JobSummary, RosterSummary, SharingMember } from '../operator/work-types.ts' */
/** @import { Cell } from './page-helpers.js' */

/**
 * @typedef {object} JobView
 * @property {string} path the route of the job's keys
 * @property {HTMLElement} root
 * @property {HTMLElement} count
 * @property {HTMLElement} workers
 * @property {HTMLElement} opened holds the keys and the tools to search them
 * @property {HTMLInputElement} search
 * @property {HTMLInputElement} onlyUnassigned
 * @property {HTMLElement} note
 * @property {HTMLElement} all the list of keys
 * @property {Pick<JobDetails, 'list' | 'unnamed'>} details
 * @property {number | undefined} [unassignedSince] since when keys have had no worker, by `performance.now()`
 */

/** @typedef {{ root: HTMLElement, missing: HTMLElement, change: HTMLElement, table: HTMLTableElement }} RosterView */

/** Keys are without a worker for a moment whenever they move, so a job is a problem only after this long. */
const STALLED_MS = 10_000
const KEYS_PER_BLOCK = 100
/**
 * The elements of each job and of each roster are kept, so that focus and scroll positions stay.
 *
 * @type {Map<string, JobView>}
 */
const jobViews = new Map()
/** @type {Map<string, RosterView>} */
const rosterViews = new Map()

/** @type {(n: number) => string} */
const grouped = (n) => n.toLocaleString('en')
/** @type {(share: number) => string} */
const percent = (share) => `${(100 * share).toFixed(share > 0 && share < 0.01 ? 2 : 1)}%`

/**
 * Makes the children of `parent` the views of `items`, and returns each item with its view.
 *
 * @template Item
 * @template {{ root: HTMLElement }} View
 * @param {HTMLElement} parent
 * @param {Map<string, View>} views keeps the views by ID
 * @param {readonly Item[]} items
 * @param {(item: Item) => string} idOf
 * @param {(item: Item) => View} create
 * @returns {{ item: Item, view: View }[]}
 */
function arrange(parent, views, items, idOf, create) {
  const ids = new Set(items.map(idOf))
  for (const [id, { root }] of views) {
    if (ids.has(id)) continue
    root.remove()
    views.delete(id)
  }
  return items.map((item, at) => {
    const view = views.get(idOf(item)) ?? create(item)
    views.set(idOf(item), view)
    if (parent.children[at] !== view.root) parent.insertBefore(view.root, parent.children[at] ?? null)
    return { item, view }
  })
}

/**
 * Replaces the children of `node` with `create()`, unless it already shows `data`.
 *
 * @type {(node: Element & { shown?: string }, data: unknown, create: () => Node[]) => void}
 */
function redraw(node, data, create) {
  const shown = JSON.stringify(data)
  if (node.shown !== shown) node.replaceChildren(...create())
  node.shown = shown
}

/** @type {(job: JobName) => JobView} */
function createJobView({ name, namespace = '' }) {
  const parts = {
    path: `v1/jobs/?timeoutMs=2000&name=${encodeURIComponent(name)}&namespace=${encodeURIComponent(namespace)}`,
    count: element('span'),
    workers: element('div', { class: 'workers' }),
    search: element('input', {
      class: 'control',
      type: 'search',
      placeholder: 'Key or worker',
      'aria-label': `Search the keys of ${name}`,
    }),
    onlyUnassigned: element('input', { type: 'checkbox' }),
    note: element('span', { class: 'note' }),
    all: element('div', { class: 'all', tabindex: '0', role: 'region', 'aria-label': `Keys of ${name}` }),
    details: { list: [], unnamed: 0 },
  }
  const tools = element(
    'div',
    { class: 'tools' },
    parts.search,
    element('label', {}, parts.onlyUnassigned, ' only without a worker'),
    parts.note,
  )
  const opened = element('div', { class: 'opened', hidden: '' }, tools, parts.all)
  const title = element(
    'div',
    {},
    opener(name, opened, () => showJobKeys(view)),
  )
  if (namespace !== '') title.append(element('div', { class: 'sub', text: `namespace ${namespace}` }))
  const root = element(
    'div',
    { class: 'job' },
    element('div', { class: 'line' }, title, parts.count, parts.workers),
    opened,
  )
  /** @type {JobView} */
  const view = { ...parts, opened, root }
  tools.addEventListener('input', () => drawJobKeys(view))
  return view
}

/** @type {(view: JobView, job: JobSummary) => void} */
function drawJob(view, { keys, unassigned, workers, deadWorkers = [] }) {
  const verdict = unassigned > 0 ? `${grouped(unassigned)} without a worker` : 'all have a worker'
  set(view.count, keys === 0 ? 'no keys' : `${grouped(keys)} ${keys === 1 ? 'key' : 'keys'}, ${verdict}`)
  view.count.className = unassigned > 0 ? 'bad' : ''
  /** @type {(worker: JobSummary['workers'][number]) => HTMLElement} */
  const chip = ({ name, keys }) =>
    element('span', { text: `${name}: ` }, element('b', { text: grouped(keys) }))
  /** @type {(name: string) => HTMLElement} */
  const deadChip = (name) =>
    element('span', { text: `${name}: ` }, element('b', { class: 'bad', text: 'dead' }))
  redraw(view.workers, [workers, deadWorkers], () => [...workers.map(chip), ...deadWorkers.map(deadChip)])
}

/** @type {(key: JobKey) => HTMLElement} */
function keyLine({ key, worker, stoppingOn }) {
  const none = stoppingOn === undefined ? 'no worker' : `no worker: still stopping on ${stoppingOn}`
  return element(
    'li',
    {},
    element('span', { text: key }),
    element('span', { class: worker === null ? 'bad' : undefined, text: worker ?? none }),
  )
}

/** @type {(view: JobView) => void} */
function drawJobKeys({ details, search, onlyUnassigned, all, note }) {
  const wanted = search.value.trim().toLowerCase()
  /** @type {(key: JobKey) => boolean} */
  const matches = ({ key, worker, stoppingOn }) =>
    [key, worker ?? stoppingOn ?? ''].some((text) => text.toLowerCase().includes(wanted))
  const shown = details.list.filter((one) => (one.worker === null || !onlyUnassigned.checked) && matches(one))
  const blocks = Math.ceil(shown.length / KEYS_PER_BLOCK)
  while (all.children.length > blocks) all.lastChild?.remove()
  for (let at = 0; at < blocks; at++) {
    const keys = shown.slice(at * KEYS_PER_BLOCK, (at + 1) * KEYS_PER_BLOCK)
    redraw(all.children[at] ?? all.appendChild(element('ol')), keys, () => keys.map(keyLine))
  }
  all.hidden = blocks === 0
  const unnamed =
    details.unnamed > 0
      ? `; the names of ${grouped(details.unnamed)} more without a worker are not known`
      : ''
  set(note, `${grouped(shown.length)} shown${unnamed}`)
}

/**
 * Fetches the keys of one job, which happens only while it is open.
 *
 * @type {(view: JobView) => Promise<void>}
 */
async function showJobKeys(view) {
  try {
    /** @type {JobDetails} */
    const details = await read(view.path)
    view.details = details
    drawJob(view, details)
    drawJobKeys(view)
  } catch (error) {
    set(view.note, `not current: ${error instanceof Error ? error.message : error}`)
  }
}

/** @type {() => Promise<string>} page.html polls it. */
export async function showJobs() {
  /** @type {{ jobs: JobSummary[] }} */
  const { jobs } = await read('v1/jobs')
  const shown = arrange(
    $('#job-list'),
    jobViews,
    jobs,
    (job) => JSON.stringify([job.namespace, job.name]),
    createJobView,
  )
  const now = performance.now()
  state.jobs = shown.map(({ item: job, view }) => {
    drawJob(view, job)
    view.unassignedSince = job.unassigned === 0 ? undefined : (view.unassignedSince ?? now)
    return { ...job, isStalled: now - (view.unassignedSince ?? now) >= STALLED_MS }
  })
  $('#jobs').hidden = jobs.length === 0
  draw()
  await Promise.all(shown.filter(({ view }) => !view.opened.hidden).map(({ view }) => showJobKeys(view)))
  return ''
}

/** @type {(roster: RosterSummary) => RosterView} */
function createRosterView({ name }) {
  const headings = ['Member', 'Status', 'Share', 'Zone', 'Weight'].map((text) =>
    element('th', { scope: 'col', text }),
  )
  const view = {
    missing: element('span', { class: 'note alarm' }),
    change: element('span', { class: 'note' }),
    table: element(
      'table',
      { class: 'list' },
      element('thead', {}, element('tr', {}, ...headings)),
      element('tbody'),
    ),
  }
  const head = element('div', { class: 'head' }, element('h3', { text: name }), view.missing, view.change)
  return { ...view, root: element('div', { class: 'roster' }, head, view.table) }
}

/** @type {(member: SharingMember) => string} */
function rosterStatus({ status, filling, live }) {
  if (live) return filling ? `${status}, filling` : status
  return { active: 'missing', joining: 'joining, missing', leaving: 'leaving, not live' }[status]
}

/** @type {(member: SharingMember) => Cell[]} */
function rosterRow(member) {
  const { name, live, share, nextShare, zone, weight } = member
  const shares = nextShare === undefined ? percent(share) : `${percent(share)} → ${percent(nextShare)}`
  return [
    name,
    { text: rosterStatus(member), class: live ? 'short' : 'short bad' },
    short(shares),
    zone ?? '',
    short(String(weight)),
  ]
}

/** @type {(view: RosterView, roster: RosterSummary) => void} */
function drawRoster(view, { members, missing, change }) {
  note(view.missing, missing.length === 0 ? '' : `Missing: ${names(missing)}.`)
  const awaited = change && (names(change.waitsFor) || 'a quorum to complete it')
  set(
    view.change,
    change === null ? 'No change is pending.' : `A change is pending, and waits for ${awaited}.`,
  )
  fill(view.table, members.map(rosterRow))
}

/** @type {() => Promise<string>} page.html polls it. */
export async function showRosters() {
  /** @type {{ rosters: RosterSummary[] }} */
  const { rosters } = await read('v1/rosters')
  const shown = arrange($('#roster-list'), rosterViews, rosters, ({ name }) => name, createRosterView)
  for (const { item, view } of shown) drawRoster(view, item)
  state.rosters = rosters
  $('#rosters').hidden = rosters.length === 0
  // Beside a roster, the default ring would be mistaken for the placement of its data.
  $('#ring').hidden = rosters.length > 0
  draw()
  return ''
}
