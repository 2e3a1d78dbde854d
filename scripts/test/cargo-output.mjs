// @ts-check
// Reads what `cargo test` prints.

/**
 * The tests whose own name starts with `slow_`. libtest's filters match substrings, so the tiers pass these names with `--exact`.
 *
 * @param {string} listing the output of `cargo test -- --list`
 * @returns {string[]} their full names
 */
export const slowTests = (listing) => [...new Set(listing.match(/^(?:\w+::)*slow_\w*(?=: test\r?$)/gm))]

/**
 * The run time of each test program. Cargo names the programs on stderr, and they report on stdout, in the same order.
 *
 * @param {string} output both streams
 * @returns {import('./report.mjs').Time[]}
 */
export function programTimes(output) {
  const programs = output.matchAll(
    /^ +(?:Running (?:unittests )?(\S+) \(.*?(\w+)-\w+(?:\.exe)?\)|Doc-tests (\w+))/gm,
  )
  const seconds = [...output.matchAll(/^test result: .* finished in ([\d.]+)s/gm)]
  return [...programs].map(([, source, program, documented], i) => ({
    name: documented === undefined ? `${source} (${program})` : `doc tests (${documented})`,
    seconds: Number(seconds[i]?.[1] ?? 0),
  }))
}
