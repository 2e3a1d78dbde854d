import { drawRing } from '../../operation/http/ring-drawing.js'
import { MEMBERS_MAX, type Repair, SAMPLE, type Side, type View } from '../model.ts'
import { bars, byId, fill, html, note, setEnabled, table } from './dom.ts'
import { bytes, count, duration } from './format.ts'

/** Gives each member the same color in every ring. */
const NAMES = Array.from({ length: MEMBERS_MAX }, (_, n) => `m${n + 1}`)
const SIDES = ['Left side', 'Right side']

const value = (text: string | null | undefined, kind = ''): HTMLElement =>
  typeof text === 'string'
    ? html('code', { class: kind, title: text }, text || '""')
    : html('span', { class: 'absent' }, 'no value')

function drawSide({ viewer, root, agreeing, members, shares }: Side, title: string): HTMLElement {
  const sorted = shares.toSorted(([a], [b]) => NAMES.indexOf(a) - NAMES.indexOf(b))
  const merkle = html(
    'p',
    { class: 'root' },
    'Merkle root ',
    html('code', { title: root }, root.slice(0, 8)),
    ` on ${agreeing} of ${members}`,
  )
  const heading = html('h3', {}, title, html('span', {}, ` hash ring as ${viewer} sees it`))
  return html('div', { class: 'side' }, heading, drawRing(sorted, { names: NAMES, listedMax: 6 }), merkle)
}

function drawRepair(repair: Repair): HTMLElement {
  const { keysMoved, keys, repairBytes, allBytes, stateBytes, durationMs } = repair
  const time = durationMs === null ? ' running…' : ` equal roots after ${duration(durationMs)}`
  const bar = (label: string, size: number) => ({ label, value: size, text: bytes(size) })
  return html(
    'div',
    { class: 'side', id: 'repair' },
    html('h3', {}, 'Repair', html('span', {}, time)),
    html(
      'p',
      { class: 'moved' },
      html('b', {}, count(keysMoved, 'key')),
      ` moved, of ${keys.toLocaleString('en')}`,
    ),
    bars([
      bar('Anti-entropy', repairBytes),
      bar('All traffic', allBytes),
      { ...bar('Size of the state', stateBytes), isMuted: true },
    ]),
  )
}

function drawDifferences({ differences }: Repair): HTMLElement {
  const rows = differences.map(({ key, values, outcome, lastWriter }) => [
    value(key),
    ...values.map((text) => value(text, outcome === undefined || text === outcome ? '' : 'lost')),
    outcome === undefined
      ? '…'
      : html(
          'span',
          {},
          value(outcome, 'won'),
          lastWriter && ` last ${outcome === null ? 'deleted' : 'written'} by ${lastWriter}`,
        ),
  ])
  return table('keys differences', ['Key that differed', ...SIDES, 'After the repair'], rows)
}

function drawKeys({ keys, sides }: View['partition']): HTMLElement {
  if (keys.length === 0)
    return note('The replicas are empty. Write a key, or split the cluster and write on both sides.')
  const isSplit = sides.length > 1
  const rows = keys.map(({ key, values, differs }) => {
    const verdict = differs
      ? html('b', { class: 'differs' }, values[0] === values[1] ? 'version differs' : 'differs')
      : html('span', { class: 'absent' }, 'same')
    return [value(key), ...values.map((text) => value(text)), ...(isSplit ? [verdict] : [])]
  })
  return table(
    'keys current',
    isSplit ? ['Key', ...SIDES, ''] : ['Key', `Value on ${sides[0]?.viewer}`],
    rows,
  )
}

export function drawPartition(partition: View['partition']): void {
  const { sides, keys, repair } = partition
  const title = (at: number): string => (sides.length > 1 ? (SIDES[at] ?? '') : 'Cluster')
  fill(byId('sides'), ...sides.map((side, at) => drawSide(side, title(at))), repair && drawRepair(repair))
  fill(
    byId('keys'),
    repair !== null && repair.differences.length > 0 && drawDifferences(repair),
    drawKeys(partition),
    repair !== null &&
      repair.repairBytes > repair.stateBytes &&
      repair.keys < SAMPLE.keys &&
      note('A state this small is cheaper to copy than to compare. Add the sample keys, and split again.'),
  )
  setEnabled('fill', !keys.some(({ key }) => key.startsWith(SAMPLE.prefix)))
}
