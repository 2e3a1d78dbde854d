// `npm run test:package -- runtimes [NAME...] [--directory DIRECTORY]`: runs the packed library on Node.js, Bun,
// Deno and PM2. They are installed from npm, and kept for the next run if you pass a directory. Needs
// `npm run setup` first.
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { build } from 'esbuild'
import { choose, must, tally, temporary } from '../../../scripts/build/tools.mjs'
import { installNode, installOnce, OBSTACLE } from '../../system/deployed/project.mjs'
import { install } from '../packed.mjs'
import { checkDenoWatch } from './deno-watch.ts'
import { checkReload } from './pm2.ts'

const { values, positionals } = parseArgs({
  options: { directory: { type: 'string' } },
  allowPositionals: true,
})
const names = choose(positionals.join() || undefined, ['node@26.0', 'node@latest', 'bun', 'deno', 'pm2'])
const scratch = temporary('runtimes')
// No update checks, no telemetry, and no files in the user's home directory.
Object.assign(process.env, {
  BUN_RUNTIME_TRANSPILER_CACHE_PATH: '0',
  DENO_DIR: join(scratch, 'deno-cache'),
  DENO_NO_UPDATE_CHECK: '1',
  DO_NOT_TRACK: '1',
  PM2_DISABLE_VERSION_CHECK: 'true',
  PM2_DISCRETE_MODE: 'true',
  PM2_HOME: join(scratch, 'pm2-home'),
})

/** Installs a runtime, and returns the path of its executable. */
async function installRuntime(name: string): Promise<string> {
  if (OBSTACLE !== undefined) throw new Error(OBSTACLE)
  const directory = resolve(values.directory ?? scratch, name)
  if (name.startsWith('node@')) return installNode(directory, name.slice('node@'.length))
  const from = async (npmName: string, version: string, file: string): Promise<string> => {
    await installOnce(directory, [`${npmName}@${version}`], [])
    return join(directory, 'node_modules', npmName, file)
  }
  const { platform, arch } = process
  if (name === 'bun') return from(`@oven/bun-${platform}-${arch.replace('arm', 'aarch')}`, '1.5.0', 'bin/bun')
  if (name === 'deno')
    return from(`@deno/${platform}-${arch}${platform === 'linux' ? '-glibc' : ''}`, '2.9.11', 'deno')
  return from('pm2', '7.1.5', 'bin/pm2')
}

const { app } = await install(scratch)
await build({ entryPoints: [join(import.meta.dirname, 'smoke.ts')], outfile: join(app, 'smoke.mjs') })
const { say, end } = tally()
for (const name of names) {
  const executable = await installRuntime(name).catch((error) => say(undefined, `${name}: ${error.message}`))
  if (!executable) continue
  const report = (check: Promise<string>): Promise<void> =>
    check.then(
      (text) => say(true, `${name}: ${text.trim()}`),
      (error) => say(false, `${name}: ${error.message}`),
    )
  if (name === 'pm2') for (const workers of [1, 4]) await report(checkReload(executable, app, workers))
  else await report(must([executable, ...(name === 'deno' ? ['run', '-A'] : []), 'smoke.mjs'], { cwd: app }))
  if (name === 'deno') await report(checkDenoWatch(executable, app))
}
end()
