// Starts etcd, the API server, the controller manager, the scheduler and CoreDNS, and is a client of the API.
import { execFile, execFileSync, spawn } from 'node:child_process'
import { generateKeyPairSync, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, openSync, readFileSync, writeFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { Resource } from './resources.ts'

export const DNS = '10.96.0.10'
export const GATEWAY = '10.244.0.1'
/** The run's directory, on a private tmpfs. */
export const RUN = '/run/kube'
export const LOGS = `${RUN}/logs`

const token = randomBytes(16).toString('hex')
const envFor = (namespace: string): NodeJS.ProcessEnv => ({
  PATH: process.env.PATH,
  HOME: RUN,
  KUBECONFIG: `${RUN}/${namespace}.kubeconfig`,
})

/** Runs a shell script in which `kubectl` uses `namespace`. Rejects if a command fails. */
export const shell = (script: string, namespace = 'default'): Promise<{ stdout: string; stderr: string }> =>
  promisify(execFile)('sh', ['-ec', script], { env: envFor(namespace) })

/** Polls until `check` returns true. If time runs out, throws with the last error of `check` as the cause. */
export async function eventually(what: string, check: () => unknown, seconds = 120): Promise<void> {
  let cause: unknown
  for (const end = performance.now() + seconds * 1000; performance.now() < end; await sleep(250)) {
    try {
      if (await check()) return
    } catch (error) {
      cause = error
    }
  }
  throw new Error(`not within ${seconds} s: ${what}`, { cause })
}

async function open(method: string, path: string, body?: object): Promise<IncomingMessage> {
  const json = body === undefined ? '' : JSON.stringify(body)
  const headers = {
    authorization: `Bearer ${token}`,
    'content-type': method === 'PATCH' ? 'application/merge-patch+json' : 'application/json',
    'content-length': Buffer.byteLength(json),
  }
  const ca = readFileSync(`${RUN}/certs/apiserver.crt`)
  const sent = request({ host: '127.0.0.1', port: 6443, method, path, headers, ca }).end(json)
  const [response] = (await once(sent, 'response')) as [IncomingMessage]
  if ((response.statusCode ?? 0) >= 300) throw new Error(`${method} ${path}: ${await text(response)}`)
  return response
}

export async function api<T = Resource>(method: string, path: string, body?: object): Promise<T> {
  return JSON.parse(await text(await open(method, path, body)))
}

/** Calls `changed` for each change of a collection. A broken watch crashes the run. */
export function watch<T extends Resource>(path: string, changed: (object: T, type: string) => void): void {
  void open('GET', `${path}?watch=1&resourceVersion=0&timeoutSeconds=36000`).then(async (response) => {
    for await (const line of createInterface(response)) {
      const { type, object } = JSON.parse(line)
      if (type === 'ERROR') throw new Error(line)
      changed(object, type)
    }
    throw new Error(`the watch of ${path} has closed`)
  })
}

function daemon(name: string, flags: string): void {
  const file = `${LOGS}/${name}.log`
  const log = openSync(file, 'w')
  const options = { env: envFor('default'), cwd: RUN }
  spawn(name, flags.trim().split(/\s+/), { ...options, stdio: ['ignore', log, log] }).on('exit', () => {
    throw new Error(`${name} has exited:\n${readFileSync(file, 'utf8').slice(-2000)}`)
  })
}

function writeKubeconfig(namespace: string): void {
  const cluster = { server: 'https://127.0.0.1:6443', 'certificate-authority': `${RUN}/certs/apiserver.crt` }
  const config = {
    apiVersion: 'v1',
    kind: 'Config',
    clusters: [{ name: 'test', cluster }],
    users: [{ name: 'test', user: { token } }],
    contexts: [{ name: 'test', context: { cluster: 'test', user: 'test', namespace } }],
    'current-context': 'test',
  }
  writeFileSync(`${RUN}/${namespace}.kubeconfig`, JSON.stringify(config))
}

/** Creates a namespace that enforces the `restricted` Pod Security Standard. */
export async function createNamespace(name: string): Promise<void> {
  const modes = ['enforce', 'warn'].map((mode) => [`pod-security.kubernetes.io/${mode}`, 'restricted'])
  await api('POST', '/api/v1/namespaces', { metadata: { name, labels: Object.fromEntries(modes) } })
  writeKubeconfig(name)
  const account = `/api/v1/namespaces/${name}/serviceaccounts/default`
  await eventually('the controller manager creates a service account', () => api('GET', account))
}

/** Sets up the run's own network and mount namespaces. `logs` is a directory that outlasts the run. */
export function prepareMachine(logs: string | undefined): void {
  if (process.pid !== 1) throw new Error('start this program through main.ts, which creates its namespaces')
  const script = `mount -t tmpfs tmpfs /run; mkdir -p -m 755 ${RUN} ${LOGS}
    echo 'hosts: files dns' > ${RUN}/nsswitch; mount --bind ${RUN}/nsswitch /etc/nsswitch.conf
    resolv=$(readlink -m /etc/resolv.conf)
    case $resolv in /run/*) mkdir -p "$(dirname "$resolv")"; touch "$resolv" ;; esac
    ip link set lo up; ip addr add ${DNS}/32 dev lo
    ip link add pods address 02:00:00:00:00:01 type bridge; ip addr add ${GATEWAY}/16 dev pods; ip link set pods up`
  execFileSync('sh', ['-ec', script])
  if (logs === undefined) return
  mkdirSync(logs, { recursive: true })
  execFileSync('mount', ['--bind', logs, LOGS])
}

/** Pods leave a lost node after about 25 s, instead of Kubernetes' six minutes. */
export async function startPlane(): Promise<void> {
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  writeFileSync(`${RUN}/account.key`, privateKey.export({ type: 'pkcs1', format: 'pem' }))
  writeFileSync(`${RUN}/tokens`, `${token},admin,admin,system:masters\n`)
  writeKubeconfig('default')
  const etcd = 'http://127.0.0.1:2379'
  daemon('etcd', `--data-dir etcd --listen-client-urls ${etcd} --advertise-client-urls ${etcd}`)
  daemon(
    'kube-apiserver',
    `--etcd-servers=${etcd} --cert-dir=certs --bind-address=127.0.0.1 --advertise-address=${GATEWAY}
    --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/16
    --service-account-key-file=account.key --service-account-signing-key-file=account.key
    --service-account-issuer=test --default-unreachable-toleration-seconds=5`,
  )
  await eventually('the API server is ready', async () => (await open('GET', '/readyz')).resume(), 240)
  const common = '--kubeconfig=default.kubeconfig --leader-elect=false --secure-port=0'
  daemon(
    'kube-controller-manager',
    `${common} --service-account-private-key-file=account.key --flex-volume-plugin-dir=${RUN}/flex
    --node-monitor-grace-period=20s --node-monitor-period=2s`,
  )
  daemon('kube-scheduler', common)
  // The cache also keeps "no such name" for 30 s. The second block stands in for a forwarder.
  const corefile = `cluster.local:53 {
      bind ${DNS}
      errors
      kubernetes {
        kubeconfig ${RUN}/default.kubeconfig test
        ttl 30
      }
      cache 30
      loadbalance
    }
    .:53 {
      bind ${DNS}
      template ANY ANY {
        rcode NXDOMAIN
      }
    }\n`
  writeFileSync(`${RUN}/Corefile`, corefile)
  daemon('coredns', '-conf Corefile')
}
