import { execFile } from 'node:child_process'
import { cpSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import { installed } from '../support/installed.ts'

const root = fileURLToPath(new URL('../..', import.meta.url))

async function failure(folder: string): Promise<{ code: string; message: string; depth: number }> {
  const script = `import { Cluster } from 'hearsay'
    const e = await Cluster.start().catch((e) => e)
    let depth = 0
    for (let at = e.cause; at; at = at.cause) depth++
    console.log(JSON.stringify({ code: e.code, message: e.message, depth }))`
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', script], {
    cwd: folder,
  })
  return JSON.parse(stdout)
}

test('a binary of another version is refused', async (t) => {
  const { folder, hearsay } = installed(t)
  for (const name of readdirSync(join(root, 'native'))) {
    if (name.endsWith('.node')) cpSync(join(root, 'native', name), join(hearsay, 'native', name))
  }
  const { version } = JSON.parse(readFileSync(join(hearsay, 'package.json'), 'utf8'))
  for (const name of readdirSync(join(hearsay, 'dist')).filter((name) => name.endsWith('js'))) {
    const file = join(hearsay, 'dist', name)
    writeFileSync(file, readFileSync(file, 'utf8').replaceAll(`"${version}"`, '"99.0.0"'))
  }
  const { code, message } = await failure(folder)
  t.is(code, 'ERR_HEARSAY_ADDON')
  t.is(message, `the native addon is version ${version}, hearsay is 99.0.0; reinstall`)
})
