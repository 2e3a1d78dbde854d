import { stripVTControlCharacters } from 'node:util'
import { plain } from '../common/plain.ts'

/** The ANSI colour or style code for each {@link Tone}. */
const COLOURS = { good: 32, warn: 33, bad: 31, soft: 2, strong: 1 } as const

/** The meaning of a piece of text, such as a warning, which determines its colour. */
export type Tone = keyof typeof COLOURS

/** Whether output may have colours: it goes to a terminal, and the environment does not forbid them. */
export function hasColour(stream: { isTTY?: boolean }): boolean {
  return stream.isTTY === true && !process.env.NO_COLOR && process.env.TERM !== 'dumb'
}

/** Colours text if `colour` is set. */
export function paint(text: string, tone: Tone | undefined, colour: boolean): string {
  return tone === undefined || !colour ? text : `\x1b[${COLOURS[tone]}m${text}\x1b[0m`
}

/** Formats any value as one line of text that is safe to print to a terminal. */
export function show(value: unknown): string {
  return plain(typeof value === 'string' ? value : (JSON.stringify(value) ?? String(value)))
}

/** Formats a fraction from 0 to 1. */
export const percent = (share: number): string =>
  `${(share * 100).toFixed(share > 0 && share < 0.01 ? 2 : 1)}%`

/** One cell of a table: text, or text with a tone. */
export type Cell = string | readonly [text: string, tone: Tone]

const textOf = (cell: Cell): string => (typeof cell === 'string' ? cell : cell[0])

/** Approximates the terminal columns of a text. Wide characters count twice. */
function terminalWidth(text: string): number {
  let width = 0
  for (const char of stripVTControlCharacters(text)) {
    width +=
      /[\u1100-\u115f\u2e80-\ua4cf\uac00-\ud7a3\uf900-\ufaff\ufe30-\ufe6f\uff00-\uff60\u{1f300}-\u{1faff}]/u.test(
        char,
      )
        ? 2
        : 1
  }
  return width
}

/** Formats rows as a table with aligned columns, below a line of headings. */
export function table(
  headings: readonly string[],
  rows: readonly (readonly Cell[])[],
  colour: boolean,
): string {
  const widths = headings.map((heading, column) =>
    rows.reduce(
      (width, row) => Math.max(width, terminalWidth(textOf(row[column] ?? ''))),
      terminalWidth(heading),
    ),
  )
  const line = (cells: readonly Cell[], heading: boolean): string => {
    const parts = cells.map((cell, column) => {
      const text = textOf(cell)
      const fill =
        column === headings.length - 1 ? '' : ' '.repeat((widths[column] ?? 0) - terminalWidth(text) + 2)
      return paint(text, heading ? 'soft' : typeof cell === 'string' ? undefined : cell[1], colour) + fill
    })
    return `${parts.join('').trimEnd()}\n`
  }
  return line(headings, true) + rows.map((row) => line(row, false)).join('')
}

/** Formats a bar chart, with one line for each value: its name, a bar and the number. */
export function formatBarChart(
  values: readonly (readonly [name: string, value: number | null])[],
  unit: string,
): string {
  const largest = Math.max(...values.map(([, value]) => value ?? 0), 1e-9)
  const nameWidth = Math.max(...values.map(([text]) => terminalWidth(text)))
  return values
    .map(([text, value]) => {
      const eighths = Math.round(((value ?? 0) / largest) * 40 * 8)
      const bar = '█'.repeat(eighths >> 3) + (['', '▏', '▎', '▍', '▌', '▋', '▊', '▉'][eighths & 7] ?? '')
      const label = value === null ? 'none' : `${value < 10 ? value.toFixed(1) : Math.round(value)} ${unit}`
      return `${text}${' '.repeat(nameWidth - terminalWidth(text) + 2)}${bar} ${label}\n`
    })
    .join('')
}

/** Maximum names that {@link listNames} shows. */
const LISTED_NAMES_MAX = 3

/** Formats the first few member names, and counts the rest. */
export function listNames(names: readonly string[]): string {
  const more = names.length > LISTED_NAMES_MAX ? ` and ${names.length - LISTED_NAMES_MAX} more` : ''
  return plain(names.slice(0, LISTED_NAMES_MAX).join(', ')) + more
}

/** Formats one line for each member whose answer is missing. */
export function silentMembers(silent: readonly { name: string; problem: string }[], colour: boolean): string {
  return silent
    .map(({ name, problem }) => `${paint(plain(`Not included: ${name} (${problem})`), 'warn', colour)}\n`)
    .join('')
}
