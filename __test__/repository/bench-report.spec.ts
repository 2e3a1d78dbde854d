import test from 'ava'
// @ts-expect-error It has no types of its own.
import { between, mergeTable, table } from '../../benches/report.mjs'

const row = (runs: Record<string, number[]>, more = false) => ({
  title: 'all see all',
  unit: 'ms',
  more,
  runs,
})
const cells = (text: string) => text.split('\n').map((line) => line.split('|').map((part) => part.trim()))

test('a table says how ours compares, whether less or more is better', (t) => {
  const rows = [
    row({ hearsay: [210, 190, 200], other: [400, 410, 390], third: [800] }),
    row({ hearsay: [1_500], other: [500] }),
    row({ hearsay: [20], other: [10] }, true),
    row({ hearsay: [5], other: [Number.POSITIVE_INFINITY] }),
    row({ hearsay: [0], other: [0] }),
    row({ hearsay: [7] }),
    row({ hearsay: [100], other: [103] }),
    row({ hearsay: [150], other: [100] }),
  ]
  const [head, , first, behind, more, never, equal, alone, near, little] = cells(
    table(rows, ['hearsay', 'other', 'third']),
  )
  t.deepEqual(head, ['', '', 'hearsay', 'other', 'third', 'hearsay is', ''])
  t.deepEqual(first?.slice(1, -1), [
    'all see all, ms',
    '200 (190 to 210)',
    '400 (390 to 410)',
    '800',
    '2 times better',
  ])
  t.deepEqual(behind?.slice(2, -1), ['1.5 s', '500', '-', '3 times worse'])
  t.is(more?.at(-2), '2 times better')
  t.deepEqual(never?.slice(3, -1), ['never', '-', 'better'])
  t.is(equal?.at(-2), 'equal')
  t.is(alone?.at(-2), '-')
  t.is(near?.at(-2), 'about equal')
  t.is(little?.at(-2), '50 % worse')
})

test('tables go between their markers and leave the rest of the page', (t) => {
  const page = 'a\n<!-- join -->\nold\n<!-- /join -->\nb\n'
  const next = between(page, 'join', 'new')
  t.is(next, 'a\n<!-- join -->\nnew\n<!-- /join -->\nb\n')
  t.is(between(next, 'idle', 'x'), next)
})

test('a run replaces only its own rows and source in a shared table', (t) => {
  const merge = (page: string, question: string, value: number, source: string): string =>
    mergeTable(page, 'all', {
      question,
      rows: [row({ hearsay: [value], other: [value] })],
      columns: ['hearsay', 'other'],
      source,
    })
  const pageWith = (join: number, idle: number, sources: string) => `a
<!-- all -->

| | hearsay | other | hearsay is |
| --- | --- | --- | --- |
| \`join\`, all see all, ms | ${join} | ${join} | equal |
| \`idle\`, all see all, ms | ${idle} | ${idle} | equal |

${sources}

<!-- /all -->
b`
  const first = merge(merge('a\n<!-- all -->\n<!-- /all -->\nb', 'join', 1, 'load: 1'), 'idle', 2, 'load: 1')
  t.is(first, pageWith(1, 2, '- `join`, `idle`: load: 1'))
  const second = merge(first, 'join', 3, 'load: 2')
  t.is(second, pageWith(3, 2, '- `idle`: load: 1\n- `join`: load: 2'))
  t.is(merge(second, 'idle', 4, 'load: 2'), pageWith(3, 4, '- `join`, `idle`: load: 2'))
})
