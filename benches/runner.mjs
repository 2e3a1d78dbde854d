// The parts that all benchmark programs share: command-line options, set-up, repetitions and printing.
import { parseArgs } from 'node:util'
import { setup } from '../scripts/build/setup.mjs'
import { choose, printTable } from '../scripts/build/tools.mjs'

/**
 * Converts the text of an option to its value, and throws if the text is invalid.
 *
 * @template T
 * @typedef {(text: string) => T} Parser
 */

/**
 * @template {Record<string, Parser<unknown> | typeof flag>} T
 * @typedef {{ [Name in keyof T]?: T[Name] extends Parser<infer Value> ? Value : boolean }} Options
 */

/** Declares an option without a value. */
export const flag = 'flag'

/** @type {Parser<string>} */
export const text = (value) => value

/** @type {Parser<number>} */
export function integer(value) {
  const number = Number(value)
  if (!Number.isInteger(number) || number < 1) throw new Error(`'${value}' is not a positive integer`)
  return number
}

/** @type {Parser<number[]>} */
export const integers = (value) => value.split(',').map(integer)

/**
 * Declares an option that selects some of these names, separated by commas.
 *
 * @param {string[]} names
 * @returns {Parser<string[]>}
 */
export const someOf = (names) => (value) => choose(value, names)

/**
 * Parses the command line, or prints the error and exits with code 2. The options keep the order in which
 * they were given.
 *
 * @param {Record<string, Parser<unknown> | typeof flag>} parsers
 * @param {Parser<unknown>} [positional]
 */
function parse(parsers, positional) {
  /** @type {NonNullable<import('node:util').ParseArgsConfig['options']>} */
  const types = {}
  for (const [name, parser] of Object.entries(parsers))
    types[name] = { type: parser === flag ? 'boolean' : 'string' }
  try {
    const { values, positionals } = parseArgs({ options: types, allowPositionals: positional !== undefined })
    const options = Object.entries(values).map(([name, value]) => {
      const parser = parsers[name]
      return [name, typeof parser === 'function' ? parser(String(value)) : value]
    })
    return { options: Object.fromEntries(options), positionals: positionals.map(positional ?? text) }
  } catch (error) {
    const usage = Object.entries(parsers).map(
      ([name, parser]) => `--${name}${parser === flag ? '' : ' VALUE'}`,
    )
    console.error(`${/** @type {Error} */ (error).message}\noptions: ${usage.join(', ')}`)
    process.exit(2)
  }
}

/**
 * Parses the command line and builds the library. Every benchmark accepts `--built`, which skips the build.
 * Import from `dist/` only after this call.
 *
 * @template {Record<string, Parser<unknown> | typeof flag>} T
 * @template [P=never]
 * @param {T} parsers the benchmark's options; one that is not given is undefined
 * @param {Parser<P>} [positional] the parser for other arguments, which are rejected without it
 * @returns {Promise<{ options: Options<T>, positionals: P[] }>}
 */
export async function setUp(parsers, positional) {
  const {
    options: { built, ...options },
    positionals,
  } = parse({ ...parsers, built: flag }, positional)
  // By default a signal skips the exit handlers, which stop child processes and remove temporary files.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1))
  if (!built) await setup()
  if (process.platform !== 'linux')
    console.error('Figures for the CPU time and memory of other processes need Linux, and are missing here.')
  return { options, positionals: /** @type {P[]} */ (positionals) }
}

/**
 * Runs a measurement `count` times in sequence, and returns the results.
 *
 * @template T
 * @param {number} count
 * @param {(repetition: number) => Promise<T>} measure
 * @returns {Promise<T[]>}
 */
export async function repeat(count, measure) {
  const results = []
  for (let repetition = 0; repetition < count; repetition++) results.push(await measure(repetition))
  return results
}

/**
 * The order in which to measure the contestants in a round. It rotates, so that a change in the machine's
 * load favours none of them.
 *
 * @template T
 * @param {T[]} contestants
 * @param {number} round
 * @returns {T[]}
 */
export function inTurn(contestants, round) {
  const first = round % contestants.length
  return [...contestants.slice(first), ...contestants.slice(0, first)]
}

/**
 * Returns a function that prints a result: with `json` the whole object on one line, and otherwise a title
 * and tables.
 *
 * @param {boolean | undefined} json
 * @returns {(result: object, title: string, ...tables: (Record<string, object> | object[])[]) => void}
 */
export const printer =
  (json) =>
  (result, title, ...tables) => {
    console.log(json ? JSON.stringify(result) : title)
    if (!json) for (const table of tables) printTable(table)
  }

/**
 * Prints the header of a Markdown table, and returns a function that prints a row.
 *
 * @param {string[]} headings
 * @returns {(...cells: (string | number)[]) => void}
 */
export function startTable(...headings) {
  console.log(`| ${headings.join(' | ')} |\n|${'---|'.repeat(headings.length)}`)
  return (...cells) => console.log(`| ${cells.join(' | ')} |`)
}
