// Converts a storage directory for a rollback, with the command that the upgrade page prints.

import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { ROOT } from '../../../scripts/build/tools.mjs'

/** @param {string} path Replaces the command's last word. */
export async function downgrade(path) {
  const printed = /npx hearsay (storage .+) \S+$/m.exec(
    readFileSync(join(ROOT, 'docs/upgrading.md'), 'utf8'),
  )?.[1]
  if (printed === undefined) throw new Error('the upgrade page has no command for a rollback')
  await promisify(execFile)(process.execPath, [join(ROOT, 'dist/cli.cjs'), ...printed.split(' '), path])
}
