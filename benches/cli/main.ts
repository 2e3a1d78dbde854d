// Prints the CPU time of commands, each beside the least work for its result. It adds up the command and the member.
//
//   npm run bench -- cli [--keys 10000,100000] [--beside DIRECTORY] [--built]
//
// `--beside` names another built clone or installed package, which is measured in turns with this one.
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { ROOT } from '../../scripts/build/tools.mjs'
import type { Cluster } from '../../ts/index.ts'
import { integers, setUp, startTable, text } from '../runner.mjs'

const ROUNDS = 5

/** Does its work on an empty member of the build in `root`. Returns the CPU time of other processes, in ms. */
type Case = (root: string, member: Cluster, url: string) => Promise<number>

const { options } = await setUp({ keys: integers, beside: text })
const roots = options.beside === undefined ? [ROOT] : [ROOT, resolve(options.beside)]
const require = createRequire(import.meta.url)
const directory = mkdtempSync(join(tmpdir(), 'hearsay-bench-'))
process.on('exit', () => rmSync(directory, { recursive: true }))
const reportsCpu = join(directory, 'cpu.cjs')
writeFileSync(reportsCpu, "process.on('exit', () => console.log(JSON.stringify(process.cpuUsage())))")

const toMs = ({ user, system }: NodeJS.CpuUsage): number => (user + system) / 1_000

/** Runs Node.js, and returns its CPU time in ms. */
async function node(...args: string[]): Promise<number> {
  const { stdout } = await promisify(execFile)(process.execPath, ['--require', reportsCpu, ...args])
  return toMs(JSON.parse(stdout.trimEnd().split('\n').at(-1) ?? ''))
}

const command =
  (...args: string[]): Case =>
  (root, _, url) =>
    node(join(root, 'dist/cli.cjs'), ...args, '--http', url)

async function cpuMsOf(root: string, work: Case): Promise<number> {
  const member: Cluster = await require(join(root, 'dist/index.cjs')).Cluster.start()
  const { url } = await member.listen({ port: 0, allowBackup: true })
  const before = process.cpuUsage()
  const ms = (await work(root, member, url)) + toMs(process.cpuUsage(before))
  await member.stop()
  return ms
}

const besideHeading = roots.length > 1 ? ['the other build'] : []
const print = startTable('CPU time, ms', 'hearsay', 'compared with', 'its time', 'ratio', ...besideHeading)

/** Prints the least time of each contestant, because longer times include other work of the machine. */
async function compare(title: string, work: Case, baselineTitle: string, baseline: Case): Promise<void> {
  const contestants = [() => cpuMsOf(ROOT, baseline), ...roots.map((root) => () => cpuMsOf(root, work))]
  const least = contestants.map(() => Number.POSITIVE_INFINITY)
  for (let round = 0; round < ROUNDS; round++)
    for (const [at, measure] of contestants.entries()) least[at] = Math.min(least[at] ?? 0, await measure())
  const [base = 0, ours = 0, ...others] = least.map(Math.round)
  print(title, ours, baselineTitle, base, (ours / base).toFixed(1), ...others)
}

const bareRequest: Case = (_, __, url) =>
  node('--eval', `http.get('${new URL('v1/members', url)}', { agent: false }, (body) => body.resume())`)
await compare('hearsay members', command('members'), 'a script with node:http', bareRequest)

for (const count of options.keys ?? [10_000, 100_000]) {
  const entries = Array.from({ length: count }, (_, id) => ({
    key: `user/${id}`,
    value: { id, name: 'x'.repeat(80) },
  }))
  const [lines, backup] = [join(directory, 'keys.jsonl'), join(directory, `${count}.backup`)]
  writeFileSync(lines, entries.map((entry) => `${JSON.stringify(entry)}\n`).join(''))
  const setAll: Case = async (_, { state }) => {
    for (const { key, value } of entries) state.set(key, value)
    return 0
  }
  await cpuMsOf(ROOT, (...args) => setAll(...args).then(() => command('backup', backup)(...args)))
  const keys = `${count.toLocaleString('en-US')} keys`
  await compare(`kv import, ${keys}`, command('kv', 'import', lines), 'a loop of set', setAll)
  await compare(`restore, ${keys}`, command('restore', backup), 'a loop of set', setAll)
}
