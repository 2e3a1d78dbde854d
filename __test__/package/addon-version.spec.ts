import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'

const root = fileURLToPath(new URL('../..', import.meta.url))

/** The package without a binary, in a folder of its own. */
function installed(t: ExecutionContext): { folder: string; hearsay: string } {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-native-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  const hearsay = join(folder, 'node_modules/hearsay')
  mkdirSync(join(hearsay, 'native'), { recursive: true })
  cpSync(join(root, 'dist'), join(hearsay, 'dist'), { recursive: true })
  cpSync(join(root, 'package.json'), join(hearsay, 'package.json'))
  cpSync(join(root, 'native/hearsay.cjs'), join(hearsay, 'native/hearsay.cjs'))
  return { folder, hearsay }
}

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
