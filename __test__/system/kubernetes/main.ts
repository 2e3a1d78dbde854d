// `npm run test:system -- kubernetes [--package FILE | --dev] [--programs DIRECTORY] [--logs DIRECTORY]`: runs both
// manifests of examples/deployment on a real Kubernetes control plane (steps.ts). Needs root on Linux.
//
// It tests the result of `npm run setup`. `--package` takes a packed library instead, and `--dev` builds the
// unoptimised addon. `--programs` is searched before the PATH. `--logs` keeps the logs of all programs and pods.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { delimiter, join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { must, ROOT } from '../../../scripts/build/tools.mjs'
import type { Library } from './image.ts'

export interface Job {
  library: Library
  logs: string | undefined
}

const CONDA_PACKAGES = 'kubernetes-server=1.34 kubernetes-client=1.34 etcd coredns'
const PROGRAMS = {
  [`micromamba create -y -p .cache/kubernetes -c conda-forge ${CONDA_PACKAGES}`]: [
    ...['etcd', 'kube-apiserver', 'kube-controller-manager', 'kube-scheduler', 'kubectl', 'coredns'],
  ],
  'apt-get install iproute2 util-linux openssl': ['ip', 'unshare', 'nsenter', 'setpriv', 'openssl'],
}

function fail(message: string): never {
  console.error(message)
  process.exit(2)
}

const { values } = parseArgs({
  options: {
    package: { type: 'string' },
    dev: { type: 'boolean', default: false },
    programs: { type: 'string', default: join(ROOT, '.cache/kubernetes/bin') },
    logs: { type: 'string' },
  },
})
const absolute = (path: string): string => resolve(process.env.INIT_CWD ?? '.', path)
const PATH = [absolute(values.programs), '/usr/sbin', '/sbin', process.env.PATH].join(delimiter)
const isInstalled = (name: string): boolean =>
  PATH.split(delimiter).some((directory) => existsSync(join(directory, name)))

if (process.platform !== 'linux') fail('This test needs Linux.')
const advice = Object.entries(PROGRAMS).flatMap(([command, names]) => {
  const missing = names.filter((name) => !isInstalled(name))
  return missing.length === 0 ? [] : [`Not found: ${missing.join(', ')}. To install, run:\n  ${command}`]
})
if (advice.length > 0) fail(advice.join('\n'))
if (process.getuid?.() !== 0) fail('This test needs root, because it runs pods as another user.')

let library: Library = { addon: undefined }
if (values.package !== undefined) {
  library = { tarball: absolute(values.package) }
  if (!existsSync(library.tarball)) fail(`${library.tarball} does not exist.`)
} else if (values.dev) {
  await must([process.execPath, 'scripts/build/setup.mjs', '--dev'])
  library = { addon: join(ROOT, '.cache/hearsay.dev.node') }
}

// All programs of the run exit with its first process, and its network has no route out.
const job: Job = { library, logs: values.logs && absolute(values.logs) }
const unshare = ['unshare', '--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc']
const node = [process.execPath, ...process.execArgv, fileURLToPath(new URL('steps.ts', import.meta.url))]
const child = spawn('setpriv', ['--pdeathsig', 'KILL', ...unshare, ...node, JSON.stringify(job)], {
  cwd: ROOT,
  env: { ...process.env, PATH },
  stdio: ['ignore', 'inherit', 'inherit'],
})
process.exitCode = (await once(child, 'exit'))[0] ?? 1
