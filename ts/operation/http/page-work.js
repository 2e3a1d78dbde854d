// The live page's cards of jobs and rosters. This is a classic script, which uses the helpers of page.html.

/** Keys are without a worker for a moment whenever they move, so a job is a problem only after this long. */
const STALLED_MS = 10_000
const KEYS_PER_BLOCK = 100
/** The elements of each job and of each roster. They are kept, so that focus and scroll positions stay. */
const jobViews = new Map()
const rosterViews = new Map()

const grouped = (n) => n.toLocaleString('en')
const percent = (share) => `${(100 * share).toFixed(share > 0 && share < 0.01 ? 2 : 1)}%`

/** Makes the children of `parent` the views of `items`, and returns these views. `views` keeps them by ID. */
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
    return view
  })
}

/** Replaces the children of `node` with `create(data)`, unless it already shows that data. */
function redraw(node, data, create) {
  const shown = JSON.stringify(data)
  if (node.shown !== shown) node.replaceChildren(...create(data))
  node.shown = shown
}

function createJobView({ name, namespace = '' }) {
  const view = {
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
    view.search,
    element('label', {}, view.onlyUnassigned, ' only without a worker'),
    view.note,
  )
  tools.addEventListener('input', () => drawJobKeys(view))
  view.opened = element('div', { class: 'opened', hidden: '' }, tools, view.all)
  const title = element(
    'div',
    {},
    opener(name, view.opened, () => showJobKeys(view)),
  )
  if (namespace !== '') title.append(element('div', { class: 'sub', text: `namespace ${namespace}` }))
  view.root = element(
    'div',
    { class: 'job' },
    element('div', { class: 'line' }, title, view.count, view.workers),
    view.opened,
  )
  return view
}

function drawJob(view, { keys, unassigned, workers }) {
  const verdict = unassigned > 0 ? `${grouped(unassigned)} without a worker` : 'all have a worker'
  set(view.count, keys === 0 ? 'no keys' : `${grouped(keys)} ${keys === 1 ? 'key' : 'keys'}, ${verdict}`)
  view.count.className = unassigned > 0 ? 'bad' : ''
  const chip = ({ name, keys }) =>
    element('span', { text: `${name}: ` }, element('b', { text: grouped(keys) }))
  redraw(view.workers, workers, () => workers.map(chip))
}

function keyLine({ key, worker, stoppingOn }) {
  const none = stoppingOn === undefined ? 'no worker' : `no worker: still stopping on ${stoppingOn}`
  return element(
    'li',
    {},
    element('span', { text: key }),
    element('span', { class: worker === null ? 'bad' : undefined, text: worker ?? none }),
  )
}

function drawJobKeys({ details, search, onlyUnassigned, all, note }) {
  const wanted = search.value.trim().toLowerCase()
  const matches = ({ key, worker, stoppingOn }) =>
    [key, worker ?? stoppingOn ?? ''].some((text) => text.toLowerCase().includes(wanted))
  const shown = details.list.filter((one) => (one.worker === null || !onlyUnassigned.checked) && matches(one))
  const blocks = Math.ceil(shown.length / KEYS_PER_BLOCK)
  while (all.children.length > blocks) all.lastChild.remove()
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

/** Fetches the keys of one job, which happens only while it is open. */
async function showJobKeys(view) {
  try {
    view.details = await read(view.path)
    drawJob(view, view.details)
    drawJobKeys(view)
  } catch (error) {
    set(view.note, `not current: ${error.message}`)
  }
}

// biome-ignore lint/correctness/noUnusedVariables: page.html polls it
async function showJobs() {
  const { jobs } = await read('v1/jobs')
  const views = arrange(
    $('#job-list'),
    jobViews,
    jobs,
    (job) => JSON.stringify([job.namespace, job.name]),
    createJobView,
  )
  const now = performance.now()
  state.jobs = jobs.map((job, at) => {
    const view = views[at]
    drawJob(view, job)
    view.unassignedSince = job.unassigned === 0 ? undefined : (view.unassignedSince ?? now)
    return { ...job, isStalled: now - (view.unassignedSince ?? now) >= STALLED_MS }
  })
  $('#jobs').hidden = jobs.length === 0
  draw()
  await Promise.all(views.filter(({ opened }) => !opened.hidden).map(showJobKeys))
  return ''
}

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

function rosterRow({ name, status, filling, live, share, nextShare, zone, weight }) {
  const text = [status, filling && 'filling', !live && (status === 'leaving' ? 'not live' : 'missing')]
    .filter(Boolean)
    .join(', ')
  const shares = nextShare === undefined ? percent(share) : `${percent(share)} → ${percent(nextShare)}`
  return [
    name,
    { text, class: live ? 'short' : 'short bad' },
    short(shares),
    zone ?? '',
    short(String(weight)),
  ]
}

function drawRoster(view, { members, missing, change }) {
  note(view.missing, missing.length === 0 ? '' : `Missing: ${names(missing)}.`)
  const awaited = change && (names(change.waitsFor) || 'a quorum to complete it')
  set(
    view.change,
    change === null ? 'No change is pending.' : `A change is pending, and waits for ${awaited}.`,
  )
  fill(view.table, members.map(rosterRow))
}

// biome-ignore lint/correctness/noUnusedVariables: page.html polls it
async function showRosters() {
  const { rosters } = await read('v1/rosters')
  const views = arrange($('#roster-list'), rosterViews, rosters, ({ name }) => name, createRosterView)
  for (const [at, view] of views.entries()) drawRoster(view, rosters[at])
  state.rosters = rosters
  $('#rosters').hidden = rosters.length === 0
  // Beside a roster, the default ring would be mistaken for the placement of its data.
  $('#ring').hidden = rosters.length > 0
  draw()
  return ''
}
