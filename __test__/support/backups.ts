import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { hearsay } from './cli.ts'

/** Creates a directory that is removed after the test. */
export function scratch(t: ExecutionContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-data-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

/** Returns a function that runs commands against `cluster`. */
export async function commandsOn(cluster: Cluster) {
  const { url } = await cluster.listen({ port: 0, allowBackup: true })
  return (args: string[], input?: string) => hearsay(args, { HEARSAY_HTTP: url }, input)
}
