// Extracts code from the manual, so that the scenarios run what users copy.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../../../scripts/build/tools.mjs'

/**
 * The first listing of `docs/PAGE` that contains `marker`, with its addresses pointed at loopback. `edits` maps further texts to their
 * replacements. Throws if the listing or a text is missing, or if another host remains.
 */
export function listing(page, marker, edits = {}) {
  const text = readFileSync(join(ROOT, 'docs', page), 'utf8').replaceAll('\r\n', '\n')
  let code = [...text.matchAll(/^```[jt]s\n(.*?)^```/gms)].find(([, one]) => one.includes(marker))?.[1]
  if (code === undefined) throw new Error(`${page} has no listing with ${marker}`)
  for (const [from, to] of Object.entries(edits)) {
    if (!code.includes(from)) throw new Error(`the listing of ${page} does not contain ${from}`)
    code = code.replace(from, () => to)
  }
  code = code
    .replaceAll("'0.0.0.0:7946'", "'127.0.0.1:0'")
    .replace(/seeds: \[[^\]]*\]/g, "seeds: process.env.HEARSAY_SEEDS?.split(',') ?? []")
  const [host] = /\b(?!127\.)\d+\.\d+\.\d+\.\d+|[a-z]:\d{4}\b|https?:\/\/\S+/.exec(code) ?? []
  if (host !== undefined) throw new Error(`the listing of ${page} names a host that is not loopback: ${host}`)
  return code
}
