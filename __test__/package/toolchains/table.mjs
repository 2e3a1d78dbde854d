// The table of supported tools in the manual. The cases take their settings from it.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../../../scripts/build/tools.mjs'

const page = readFileSync(join(ROOT, 'docs/production/toolchains.md'), 'utf8')
const section = page.split(/^## /m).find((text) => text.startsWith('Supported tools')) ?? ''

/**
 * The notes of each row, by the text of its first cell.
 *
 * @type {Map<string, string>}
 */
export const ROWS = new Map(
  [...section.matchAll(/^\| (.+?) \| (.+) \|\r?$/gm)].slice(1).map(([, tool, notes]) => [tool, notes]),
)

/**
 * The code spans in the notes of a row. Throws if the table lacks the row.
 *
 * @param {string} row
 * @returns {string[]}
 */
export function settingsOf(row) {
  const notes = ROWS.get(row)
  if (notes === undefined) throw new Error(`the table of supported tools has no row '${row}'`)
  return [...notes.matchAll(/`(.+?)`/g)].map(([, code]) => code)
}
