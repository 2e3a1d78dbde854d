import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { until } from '../../support/until.mjs'

const SAVES = 3

async function isClosed(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1')
  return once(socket, 'connect')
    .then(
      () => false,
      () => true,
    )
    .finally(() => socket.destroy())
}

/** Checks that each restart by `deno run --watch`, which reuses its thread, stops the previous member. */
export async function checkDenoWatch(deno: string, app: string): Promise<string> {
  const save = (edit: number): void =>
    writeFileSync(
      join(app, 'watched.mjs'),
      `import { Cluster } from 'hearsay' // saved at ${Date.now()}
      console.log('edit ${edit} at', (await Cluster.start()).self.address)`,
    )
  save(0)
  const watcher = spawn(deno, ['run', '-A', '--watch', 'watched.mjs'], { cwd: app })
  let output = ''
  for (const stream of [watcher.stdout, watcher.stderr])
    stream.on('data', (text) => {
      output += text
    })
  try {
    for (let edit = 0; edit < SAVES; edit++) {
      const started = new RegExp(`edit ${edit} at .*:(\\d+)\\n`)
      await until(`edit ${edit} runs`, 60_000, async () => started.test(output) || output)
      const printed = output.length
      // Deno misses a save while it is still setting up its watcher.
      const saveUnlessRestarted = async (): Promise<boolean> => {
        if (output.includes('Restarting', printed)) return true
        save(edit + 1)
        return false
      }
      await until('Deno restarts', 60_000, saveUnlessRestarted, 1_000)
      const port = Number(started.exec(output)?.[1])
      await until(`the member of edit ${edit} stops`, 30_000, async () => (await isClosed(port)) || output)
    }
  } finally {
    watcher.kill('SIGKILL')
  }
  return `--watch stopped the old member after each of ${SAVES} saves`
}
