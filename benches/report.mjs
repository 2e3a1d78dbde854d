// Formats the answers as tables, for the terminal and for the docs.
import { quantile } from './processes.mjs'

const HEADINGS = { redis: 'Redis', nats: 'NATS', serf: 'Serf', floor: 'plain TCP' }

/** Formats a value with three digits. Long times in ms become seconds. */
export function number(value, unit) {
  if (value === null || Number.isNaN(value)) return '-'
  if (value === Number.POSITIVE_INFINITY) return 'never'
  if (unit === 'ms' && value >= 1_000) return `${number(value / 1_000)} s`
  if (value >= 100) return Math.round(value).toLocaleString('en')
  return String(Number(value.toPrecision(value >= 10 ? 3 : 2)))
}

/** The median of the runs, with their range if there are several and they differ. */
function cell(runs, unit) {
  if (runs === undefined || runs.length === 0) return '-'
  const [least, middle, most] = [0, 0.5, 1].map((share) => number(quantile(runs, share), unit))
  return least === most ? middle : `${middle} (${least} to ${most})`
}

/** How hearsay compares with the best of the other libraries. */
function standing(medians, more) {
  const [ours, ...theirs] = medians
  const peers = theirs.filter((value) => value !== null && !Number.isNaN(value))
  if (ours === null || Number.isNaN(ours) || peers.length === 0) return '-'
  const best = more ? Math.max(...peers) : Math.min(...peers)
  if (ours === best) return 'equal'
  const ratio = Math.max(ours, best) / Math.min(ours, best)
  if (ratio < 1.05) return 'about equal'
  const place = (more ? ours > best : ours < best) ? 'better' : 'worse'
  if (!Number.isFinite(ratio)) return place
  return ratio < 2
    ? `${Math.round((ratio - 1) * 100)} % ${place}`
    : `${number(Number(ratio.toPrecision(2)))} times ${place}`
}

/**
 * A table in Markdown. Each row has a name, a unit, whether more is better, and the runs of each column by its name; the first column
 * is ours. Columns in `aside` are no peers. If one of them is `floor`, the last column has the ratio to it.
 *
 * @param {{ title: string, unit: string, more?: boolean, runs: Record<string, number[]> }[]} rows
 * @param {string[]} columns
 * @param {string[]} [aside]
 */
export function table(rows, columns, aside = []) {
  const peers = columns.filter((name) => !aside.includes(name))
  const hasFloor = aside.includes('floor') && columns.includes('floor')
  const lines = [
    [
      '',
      ...columns.map((name) => HEADINGS[name] ?? name),
      'hearsay is',
      ...(hasFloor ? ['ratio to plain TCP'] : []),
    ],
    ['---', ...columns.map(() => '---'), '---', ...(hasFloor ? ['---'] : [])],
    ...rows.map(({ title, unit, more, runs }) => {
      const median = (name) => quantile(runs[name] ?? [], 0.5)
      const ratio = median(columns[0]) / median('floor')
      return [
        unit === '' ? title : `${title}, ${unit}`,
        ...columns.map((name) => cell(runs[name], unit)),
        standing(peers.map(median), more),
        ...(hasFloor ? [number(more ? 1 / ratio : ratio)] : []),
      ]
    }),
  ]
  const widths = lines[0].map((_, i) => Math.max(...lines.map((line) => line[i].length)))
  const padded = lines.map((line, row) =>
    line.map((text, i) => text.padEnd(widths[i], row === 1 ? '-' : ' ')).join(' | '),
  )
  return padded.map((line) => `| ${line} |`).join('\n')
}

/** Replaces the text between the markers `<!-- name -->` and `<!-- /name -->` of a page. Without markers the page does not change. */
export function between(page, name, text) {
  const [from, to] = [`<!-- ${name} -->`, `<!-- /${name} -->`]
  const [start, end] = [page.indexOf(from), page.indexOf(to)]
  if (start < 0 || end < start) return page
  return `${page.slice(0, start + from.length)}\n${text}\n${page.slice(end)}`
}

/**
 * Replaces one question's rows in a table that several runs share, and its entry in the list of sources below the table.
 *
 * @param {string} page
 * @param {string} name the markers around the table and the list
 * @param {{ question: string, rows: Parameters<typeof table>[0], columns: string[], source: string }} answer
 * @returns {string}
 */
export function mergeTable(page, name, { question, rows, columns, source }) {
  const label = `\`${question}\``
  const block = page.split(`<!-- ${name} -->`)[1]?.split(`<!-- /${name} -->`)[0] ?? ''
  const labelled = rows.map((row) => ({ ...row, title: `${label}, ${row.title}` }))
  const [head, rule, ...fresh] = table(labelled, columns)
    .replace(/ +/g, ' ')
    .replace(/-{4,}/g, '---')
    .split('\n')
  const old = block.match(/^\| `.*/gm) ?? []
  const isReplaced = (line) => line.startsWith(`| ${label},`)
  const place = old.findIndex(isReplaced)
  const body = old.filter((line) => !isReplaced(line)).toSpliced(place < 0 ? old.length : place, 0, ...fresh)

  const labelsBySource = new Map()
  for (const [, labels, text] of block.matchAll(/^- (.+?): (.*)/gm))
    labelsBySource.set(
      text,
      labels.split(', ').filter((other) => other !== label),
    )
  labelsBySource.set(source, [...(labelsBySource.get(source) ?? []), label])
  const sources = [...labelsBySource]
    .filter(([, labels]) => labels.length > 0)
    .map(([text, labels]) => `- ${labels.join(', ')}: ${text}`)
  return between(page, name, ['', head, rule, ...body, '', ...sources, ''].join('\n'))
}
