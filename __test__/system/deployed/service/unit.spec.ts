// Runs the command with which the example's systemd unit waits for a started server.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { ROOT, temporary, which } from '../../../../scripts/build/tools.mjs'
import { until } from '../../../support/until.ts'
import { OBSTACLE } from '../project.mjs'
import { startHaproxy } from './haproxy.ts'
import { ON_LOOPBACK } from './install.ts'
import { passesProbe } from './programs.ts'

const EXAMPLE = join(ROOT, 'examples/service')
const canRun = OBSTACLE === undefined && ['curl', 'haproxy'].every((program) => which(program, '/usr/sbin'))
const declare = canRun ? test : test.skip

async function startServer(t: ExecutionContext) {
  const server = { port: 0, isReady: true, probes: 0 }
  const http = createServer((_request, response) => {
    server.probes++
    response.writeHead(server.isReady ? 200 : 503).end()
  })
  t.teardown(() => void http.close())
  await once(http.listen(0, '127.0.0.1'), 'listening')
  return Object.assign(server, { port: (http.address() as AddressInfo).port })
}

/** Resolves to the exit code of `ExecStartPost`. */
async function runStartPost(port: number, pid: number | undefined): Promise<number> {
  const [, line = ''] = /^ExecStartPost=(.*)/m.exec(readFileSync(join(EXAMPLE, 'wiki.service'), 'utf8')) ?? []
  const env = { PATH: process.env.PATH, HOST: '127.0.0.1', PORT: String(port), MAINPID: String(pid), EXAMPLE }
  const command = spawn('sh', ['-c', line.replace('/opt/wiki', '"$EXAMPLE"')], { env, stdio: 'ignore' })
  return (await once(command, 'exit'))[0]
}

declare('a restart returns only once haproxy sends requests to the server', async (t) => {
  const [server, project] = [await startServer(t), temporary('unit')]
  const original = readFileSync(join(EXAMPLE, 'haproxy.cfg'), 'utf8')
  const config = ON_LOOPBACK.reduce((text, [, pattern, other]) => text.replace(pattern, other), original)
  // On a busy machine, only haproxy might give up on a check.
  writeFileSync(join(project, 'haproxy.cfg'), config.replace(/timeout check .*/, 'timeout check 100s'))
  const haproxy = await startHaproxy(project, [`127.0.0.1:${server.port}`])
  t.teardown(() => haproxy.daemon.kill())
  const isRouted = () => passesProbe(new URL(haproxy.url).host)

  server.isReady = false
  // A failed response of the server has no body, and haproxy's own has one.
  await until(async () => (await (await fetch(haproxy.url)).text()) !== '', { everyMs: 200 })
  server.isReady = true
  t.is(await runStartPost(server.port, process.pid), 0)
  t.true(await isRouted())
})

declare('a restart fails without further probes once the server has exited', async (t) => {
  const server = Object.assign(await startServer(t), { isReady: false })
  const main = spawn('sleep', ['600'])
  t.teardown(() => void main.kill())
  const code = runStartPost(server.port, main.pid)
  await until(() => server.probes > 0)
  main.kill()
  await once(main, 'exit')
  const before = server.probes
  t.is(await code, 1)
  t.true(server.probes <= before + 1)
})
