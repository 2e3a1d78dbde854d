import { spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ClusterRegistry, Registry } from '@prometheus-io/client'
import test from 'ava'
import * as predecessor from 'prom-client'
import { addProbe } from '../../ts/health/probes.ts'
import { Cluster, HearsayError } from '../../ts/index.ts'
import type { Family } from '../../ts/operation/metrics/families.ts'
import { register } from '../../ts/operation/metrics/registry.ts'
import { formatPrometheusText } from '../../ts/operation/metrics/text.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { scratch } from '../support/backups.ts'
import { freePort } from '../support/ports.mjs'
import { withStorage } from '../support/roster.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, PATIENT, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Returns a `test` that is skipped unless `program`, from Debian's prometheus package, is installed. */
const needing = (program: string) =>
  spawnSync(program, ['--version']).error === undefined ? test : test.skip

const NAMES = [
  'hearsay_members',
  'hearsay_healthy',
  'hearsay_info',
  'hearsay_bytes_total',
  'hearsay_messages_total',
  'hearsay_dropped_total',
  'hearsay_suspicions_total',
  'hearsay_refutations_total',
  'hearsay_deaths_total',
  'hearsay_revivals_total',
  'hearsay_joins_total',
  'hearsay_leaves_total',
  'hearsay_backlog_age_seconds',
  'hearsay_state_behind_seconds',
  'hearsay_queue_length',
  'hearsay_store_keys',
  'hearsay_store_bytes',
  'hearsay_clock_offset_seconds',
  'hearsay_js_blocked_seconds_total',
]

const sampleOf = (text: string, sample: string): number => {
  const line = text.split('\n').find((one) => one.startsWith(`${sample} `))
  return Number(line?.slice(sample.length + 1))
}

staggerTests()

test('prometheus() has HELP and TYPE for every family, and counts events', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b] = tc.clusters as [Cluster, Cluster, Cluster]
  b.state.set('k', 1)
  await b.leave()
  // The members may have joined and left before the first heartbeat.
  const hasBeats = (direction: string): boolean =>
    sampleOf(a.prometheus(), `hearsay_messages_total{kind="heartbeat",direction="${direction}"}`) > 0
  await until(() => a.size <= 2 && hasBeats('sent') && hasBeats('received'))
  const text = a.prometheus()
  for (const name of NAMES) {
    t.regex(text, new RegExp(`^# HELP ${name} \\S.*\n# TYPE ${name} (counter|gauge)\n${name}[{ ]`, 'm'), name)
  }
  t.is(sampleOf(text, 'hearsay_members{liveness="alive"}'), 2)
  t.is(sampleOf(text, 'hearsay_members{liveness="left"}'), 1)
  t.is(sampleOf(text, 'hearsay_joins_total'), 2)
  t.is(sampleOf(text, 'hearsay_leaves_total'), 1)
  t.true(sampleOf(text, 'hearsay_bytes_total{channel="datagram",direction="sent"}') > 0)
  t.regex(text, /^hearsay_events_total\{part="detector",event="probes"\} \d+$/m)
})

test('every documented problem code is a metric, which counts warnings and returns to 0', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const page = readFileSync(new URL('reference/problems.md', docs), 'utf8')
  const codes = [...page.matchAll(/^\| `([a-z-]+)`/gm)].map(([, code]) => code)
  const count = (code?: string) => sampleOf(a.prometheus(), `hearsay_problems{code="${code}"}`)
  t.true(codes.length > 30)
  for (const code of codes) t.is(count(code), 0, code)
  let isDegraded = true
  addProbe(a, () => (isDegraded ? { code: 'degraded', detail: 'cache', facts: {} } : undefined))
  await until(() => count('degraded') === 1)
  t.is(a.metrics().healthy, 1)
  isDegraded = false
  await until(() => count('degraded') === 0)
  t.notRegex(a.prometheus(), /part="problems"/)
})

test('byte counters include broadcasts and requests', async (t) => {
  await using a = await startSteadyMember({ name: 'a' })
  await using b = await startSteadyMember({ name: 'b', seeds: [a.self.address] })
  await a.waitFor({ members: 2 })
  const payload = 'x'.repeat(100_000)
  const heard = new Promise((resolve) => b.subscribe('news', resolve))
  b.respond('ask', () => 1)
  a.broadcast('news', payload)
  await Promise.all([heard, a.request('b', 'ask', payload)])
  // The sender counts bytes after it has written them, so the receiver can have them first.
  await until(
    () => sampleOf(a.prometheus(), 'hearsay_bytes_total{channel="stream",direction="sent"}') > 200_000,
  )
  t.true(sampleOf(b.prometheus(), 'hearsay_bytes_total{channel="stream",direction="received"}') > 200_000)
})

test('requests have a latency histogram with a bounded number of topics, also in a registry', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  a.respond('slow', () => sleep(30))
  await a.request('a', 'slow')
  await a.request({ tags: {} }, 'slow')
  await t.throwsAsync(a.namespace('library').request('a', 'user/7'))
  await a.claim('internal requests do not count')
  for (let n = 0; n < 100; n++) await t.throwsAsync(a.request('a', `order/${n}`))
  const registries = [new Registry(), new predecessor.Registry()]
  for (const registry of registries) a.registerMetrics(registry)
  for (const text of [a.prometheus(), ...(await Promise.all(registries.map((one) => one.metrics())))]) {
    const of = (series: string): number => sampleOf(text, `hearsay_request_duration_seconds_${series}`)
    t.regex(text, /^# TYPE hearsay_request_duration_seconds histogram$/m)
    t.is(of('bucket{topic="slow",outcome="ok",le="0.025"}'), 0)
    t.is(of('bucket{topic="slow",outcome="ok",le="+Inf"}'), 2)
    t.true(of('sum{topic="slow",outcome="ok"}') > 0.05)
    t.is(of('count{topic="library",outcome="error"}'), 1)
    t.is(of('count{topic="",outcome="error"}'), 70)
    t.is(text.match(/^hearsay_request_duration_seconds_count/gm)?.length, 66)
  }
})

test('label values and help texts are escaped', (t) => {
  const samples = [{ labels: { l: 'a"b\\c\nd' }, value: 1 }]
  const text = formatPrometheusText([{ name: 'm', help: 'x\ny\\z', type: 'gauge', samples }])
  t.is(text, '# HELP m x\\ny\\\\z\n# TYPE m gauge\nm{l="a\\"b\\\\c\\nd"} 1\n')
})

needing('promtool')('promtool check metrics reports no problems', async (t) => {
  await using tc = await createSteadyCluster(2, withStorage(t))
  tc.clusters[0]?.lead('task', () => {})
  tc.clusters[0]?.leadEach('job', ['key'], () => {})
  await tc.clusters[0]?.roster('users').join(() => {}, PATIENT)
  const checked = spawnSync('promtool', ['check', 'metrics'], { input: tc.clusters[0]?.prometheus() })
  t.is(`${checked.stdout}${checked.stderr}`, '')
  t.is(checked.status, 0)
})

const CLIENTS = {
  '@prometheus-io/client': { Registry, ClusterRegistry },
  'prom-client': { Registry: predecessor.Registry, ClusterRegistry: predecessor.AggregatorRegistry },
}

for (const [name, client] of Object.entries(CLIENTS)) {
  test(`${name}: registerMetrics() adds the metrics to a registry, and can remove them`, async (t) => {
    await using a = await startSteadyMember({ name: 'a' })
    await using b = await startSteadyMember({ name: 'b', seeds: [a.self.address] })
    const registry = new client.Registry()
    const remove = a.registerMetrics(registry)
    t.regex(await registry.metrics(), /^hearsay_members\{liveness="alive"\} 2$/m)
    const clash = t.throws(() => b.registerMetrics(registry)) as HearsayError
    t.is(clash.code, 'ERR_HEARSAY_ARGUMENT')
    const removeB = b.registerMetrics(registry, { labels: { member: 'b' } })
    const both = await registry.metrics()
    t.regex(both, /^hearsay_members\{liveness="alive"\} 2$/m)
    t.regex(both, /^hearsay_members\{liveness="alive",member="b"\} 2$/m)
    remove()
    t.notRegex(await registry.metrics(), /^hearsay_members\{liveness="alive"\} 2$/m)
    removeB()
    t.is((await registry.metrics()).trim(), '')

    const open = new client.Registry()
    open.setContentType(client.Registry.OPENMETRICS_CONTENT_TYPE as never)
    a.registerMetrics(open as never)
    t.regex(await open.metrics(), /^hearsay_joins_total 1$/m)
    t.throws(() => a.registerMetrics({} as never), { message: new RegExp(`Registry of .*${name}`) })
  })

  test(`${name}: aggregation over node:cluster workers sums per-member counters but not cluster-wide gauges`, async (t) => {
    await using a = await Cluster.start({ name: 'a' })
    await using b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
    await a.waitFor({ members: 2, timeoutMs: 60_000 })
    a.state.set('k', 1)
    await b.ready({ timeoutMs: 60_000 })
    await until(() => b.state.has('k'))
    const workers = [a, b].map((cluster) => {
      const registry = new client.Registry()
      cluster.registerMetrics(registry)
      return registry
    })
    // This is the form in which the primary process receives them.
    const snapshots = await Promise.all(workers.map((registry) => registry.getMetricsAsJSON()))
    const text = await client.ClusterRegistry.aggregate(snapshots).metrics()
    t.is(sampleOf(text, 'hearsay_healthy'), 1)
    t.is(sampleOf(text, 'hearsay_members{liveness="alive"}'), 2)
    t.is(sampleOf(text, 'hearsay_store_keys'), 1)
    t.is(sampleOf(text, 'hearsay_store_full'), 0)
    t.regex(text, /^hearsay_info\{version="[^"]+"\} 1$/m)
    t.is(sampleOf(text, 'hearsay_joins_total'), 2)
  })
}

test('a registry can be scraped after its member has stopped, and reports it as unhealthy', async (t) => {
  const a = await Cluster.start()
  const registry = new Registry()
  a.registerMetrics(registry)
  t.regex(await registry.metrics(), /^hearsay_healthy 1$/m)
  // The snapshot of a scrape is reused until the next event loop iteration.
  await setImmediate()
  await a.stop()
  t.regex(await registry.metrics(), /^hearsay_healthy 0$/m)

  const other = new Registry()
  let why: HearsayError | undefined
  const read = (): Family[] => {
    if (why !== undefined) throw why
    return [{ name: 'm', help: 'x', type: 'gauge', samples: [{ labels: {}, value: 1 }] }]
  }
  register(other, read)
  t.regex(await other.metrics(), /^m 1$/m)
  await setImmediate()
  why = new HearsayError('ERR_HEARSAY_STOPPED', 'the cluster is stopped')
  t.notRegex(await other.metrics(), /^m /m)
})

needing('prometheus')('a real Prometheus scrapes /metrics with a token', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const { port } = await (tc.clusters[0] as Cluster).listen({ port: 0, token: 'let-me-in' })
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-prometheus-'))
  const own = `127.0.0.1:${await freePort()}`
  const config = {
    global: { scrape_interval: '1s' },
    scrape_configs: [
      {
        job_name: 'hearsay',
        authorization: { credentials: 'let-me-in' },
        static_configs: [{ targets: [`127.0.0.1:${port}`] }],
      },
    ],
  }
  // JSON is valid YAML.
  writeFileSync(join(directory, 'prometheus.yml'), JSON.stringify(config))
  const args = [`--config.file=${directory}/prometheus.yml`, `--storage.tsdb.path=${directory}/data`]
  const server = spawn('prometheus', [...args, `--web.listen-address=${own}`], { stdio: 'ignore' })
  const ended = new Promise((resolve) => server.once('exit', resolve))
  try {
    let found: { metric: Record<string, string>; value: [number, string] }[] = []
    const isScraped = async (): Promise<boolean> => {
      const query = encodeURIComponent('hearsay_members{liveness="alive"}')
      const answer = await fetch(`http://${own}/api/v1/query?query=${query}`).catch(() => undefined)
      if (answer?.ok) found = ((await answer.json()) as { data: { result: typeof found } }).data.result
      return found.length > 0
    }
    await until(isScraped, { everyMs: 250 })
    t.is(found[0]?.value[1], '2')
    t.is(found[0]?.metric.job, 'hearsay')
  } finally {
    server.kill()
    await ended
    rmSync(directory, { recursive: true, force: true })
  }
})

const LOCK_AND_LATENCY_ALERTS = [
  'HearsayNoLeader',
  'HearsayLocksLost',
  'HearsayLockWaitsSlow',
  'HearsayRequestsSlow',
]
const docs = new URL('../../docs/', import.meta.url)
const expressions = (): string[] => {
  const { panels } = JSON.parse(readFileSync(new URL('grafana/hearsay.json', docs), 'utf8'))
  return panels.flatMap(({ targets }: { targets: { expr: string }[] }) => targets.map(({ expr }) => expr))
}

test('the dashboard names cluster.state, whose label is empty, in each query by namespace', (t) => {
  const queries = expressions().filter((expr) => expr.includes('by (space)'))
  t.true(queries.length > 0)
  for (const expr of queries) t.regex(expr, /^label_replace\(.*, "space", "cluster\.state", "space", ""\)$/)
})

test('every alert links to a section of the manual', (t) => {
  const [, ...alerts] = readFileSync(new URL('prometheus/hearsay.rules.yml', docs), 'utf8').split('- alert: ')
  for (const alert of alerts)
    t.regex(alert, /^ {10}runbook_url: https:\/\/hearsay-gossip\.github\.io\/hearsay\/\S+\.html#\S+$/m)
})

test('alert rules and dashboard name only metrics and labels that exist', async (t) => {
  await using tc = await createTestCluster(1, withStorage(t))
  tc.clusters[0]?.lead('task', () => {})
  tc.clusters[0]?.leadEach('job', ['key'], () => {})
  await tc.clusters[0]?.roster('users').join(() => {}, PATIENT)
  const text = tc.clusters[0]?.prometheus() ?? ''
  const used = readFileSync(new URL('prometheus/hearsay.rules.yml', docs), 'utf8') + expressions().join('\n')
  const names = new Set(used.match(/hearsay_[a-z_]+/g))
  t.true(names.size >= 12)
  for (const name of names) t.regex(text, new RegExp(`^${name}[{ ]`, 'm'), name)
  for (const [, label, value] of used.matchAll(/(liveness|direction|cause)="([a-z_]+)"/g)) {
    t.true(text.includes(`${label}="${value}"`), `${label}="${value}"`)
  }
})

needing('promtool')(
  'promtool accepts the alert rules and dashboard queries, and the alerts fire as expected',
  (t) => {
    const directory = mkdtempSync(join(tmpdir(), 'hearsay-rules-'))
    const rules = fileURLToPath(new URL('prometheus/hearsay.rules.yml', docs))
    // Substitute the Grafana variables.
    const filled = expressions().map((expr) => expr.replaceAll(/\$__\w+/g, '5m').replaceAll(/\$\w+/g, '.*'))
    const queries = filled.map((expr, at) => ({ record: `query:${at}`, expr }))
    writeFileSync(
      join(directory, 'dashboard.yml'),
      JSON.stringify({ groups: [{ name: 'dashboard', rules: queries }] }),
    )
    const members = (instance: string, values: string, cluster = 'c') => {
      return {
        series: `hearsay_members{liveness="alive",cluster="${cluster}",instance="${instance}"}`,
        values,
      }
    }
    const split = (cluster: string) => ({
      exp_labels: { severity: 'critical', cluster },
      exp_annotations: {
        summary: `Members of ${cluster} disagree on who is alive`,
        description: 'The smallest view is missing 2 members, which indicates a network partition.',
        runbook_url: 'https://hearsay-gossip.github.io/hearsay/production/troubleshooting.html#split-brain',
      },
    })
    const unit = {
      rule_files: [rules],
      evaluation_interval: '1m',
      tests: [
        {
          interval: '1m',
          input_series: [
            members('a', '5x10 3x10'),
            members('b', '5x20'),
            ...['d', 'e', 'f', 'g'].map((instance) => members(instance, '4x10 2x10', 'halves')),
            {
              series: 'hearsay_failures_total{kind="leader",name="bill",instance="a"}',
              values: '0x5 1+1x15',
            },
            { series: 'hearsay_leader{cluster="c",task="bill",instance="a"}', values: '1x8 0x12' },
            { series: 'hearsay_leader{cluster="c",task="bill",instance="b"}', values: '0x20' },
            { series: 'hearsay_locks_lost_total{instance="a"}', values: '0x10 1x10' },
            ...['hearsay_lock_wait_seconds', 'hearsay_request_duration_seconds'].flatMap((name) => [
              { series: `${name}_bucket{cluster="c",topic="t",le="1"}`, values: '0+10x3 30x17' },
              { series: `${name}_bucket{cluster="c",topic="t",le="30"}`, values: '0+10x20' },
              { series: `${name}_bucket{cluster="c",topic="t",le="+Inf"}`, values: '0+10x20' },
            ]),
          ],
          promql_expr_test: Object.entries({ '3m': [], '18m': LOCK_AND_LATENCY_ALERTS }).map(
            ([eval_time, names]) => ({
              eval_time,
              expr: `count by (alertname) (ALERTS{alertstate="firing",alertname=~"${LOCK_AND_LATENCY_ALERTS.join('|')}"})`,
              exp_samples: names.map((name) => ({ labels: `{alertname="${name}"}`, value: 1 })),
            }),
          ),
          alert_rule_test: [
            { eval_time: '5m', alertname: 'HearsayLeaderFails', exp_alerts: [] },
            {
              eval_time: '15m',
              alertname: 'HearsayLeaderFails',
              exp_alerts: [
                {
                  exp_labels: { severity: 'warning', kind: 'leader', name: 'bill', instance: 'a' },
                  exp_annotations: {
                    summary: 'The leader of bill on a fails repeatedly',
                    description:
                      'Its work is not being done. To see the last error, run: hearsay health --http a',
                    runbook_url: 'https://hearsay-gossip.github.io/hearsay/reference/problems.html#codes',
                  },
                },
              ],
            },
            { eval_time: '8m', alertname: 'HearsaySplit', exp_alerts: [] },
            {
              eval_time: '15m',
              alertname: 'HearsaySplit',
              exp_alerts: [split('c'), split('halves')],
            },
          ],
        },
      ],
    }
    writeFileSync(join(directory, 'test.yml'), JSON.stringify(unit))
    for (const args of [
      ['check', 'rules', rules, join(directory, 'dashboard.yml')],
      ['test', 'rules', join(directory, 'test.yml')],
    ]) {
      const checked = spawnSync('promtool', args, { encoding: 'utf8' })
      t.is(checked.status, 0, checked.stdout + checked.stderr)
    }
    rmSync(directory, { recursive: true, force: true })
  },
)

needing('promtool')('each problem raises one alert, and services in one Prometheus stay apart', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-rules-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  await using a = await Cluster.start()
  const codes = Object.keys(a.metrics().problems)
  const urgent: Record<string, string> = {
    'no-lock-quorum': 'HearsayNoQuorum',
    'locks-not-bootstrapped': 'HearsayNoQuorum',
    'updates-waiting': 'HearsayUpdatesWaiting',
    'update-value-missing': 'HearsayUpdatesWaiting',
    'state-incomplete': 'HearsayUpdatesWaiting',
    'lock-groups-merged': 'HearsaySplitBrain',
    'exit-refuted': 'HearsaySplitBrain',
  }
  const firing = (eval_time: string, alerts: string[]) => ({
    eval_time,
    expr: 'count by (alertname, job, code) (ALERTS{alertstate="firing"})',
    exp_samples: alerts.map((labels) => ({ labels: `{job="api",${labels}}`, value: 1 })),
  })
  const alertOf = (code: string) => `alertname="${urgent[code] ?? 'HearsayProblem'}",code="${code}"`
  const service = (name: string, labels: string, size: number, values: string) =>
    Array.from({ length: size }, (_, n) => ({ series: `hearsay_${name}{${labels},instance="${n}"}`, values }))
  const tests = [
    {
      input_series: codes.flatMap((code) =>
        service('problems', `job="api",code="${code}"`, 2, '0x4 1x19 0x5'),
      ),
      promql_expr_test: [
        firing('4m', []),
        firing('5m', ['lock-groups-merged', 'exit-refuted'].map(alertOf)),
        firing('8m', Object.keys(urgent).map(alertOf)),
        firing('22m', codes.map(alertOf)),
        firing('27m', []),
      ],
    },
    {
      input_series: [
        ...service('members', 'liveness="alive",job="api"', 3, '3x10 2x10'),
        ...service('members', 'liveness="alive",job="api",namespace="staging"', 2, '2x20'),
        ...service('members', 'liveness="alive",job="web"', 5, '5x20'),
        ...service('leader', 'task="bill",job="api"', 1, '1x10 0x10'),
        ...service('leader', 'task="bill",job="web"', 1, '1x20'),
      ],
      promql_expr_test: [
        firing('9m', []),
        firing('19m', ['alertname="HearsaySplit"', 'alertname="HearsayNoLeader"']),
      ],
    },
  ].map((group) => ({ interval: '1m', ...group }))
  const [file, rules] = [join(directory, 'test.yml'), new URL('prometheus/hearsay.rules.yml', docs)]
  writeFileSync(
    file,
    JSON.stringify({ rule_files: [fileURLToPath(rules)], evaluation_interval: '1m', tests }),
  )
  const checked = spawnSync('promtool', ['test', 'rules', file], { encoding: 'utf8' })
  t.is(checked.status, 0, checked.stdout + checked.stderr)
})

needing('promtool')('alerts report keys without a worker and stuck changes, but no handover or copy', (t) => {
  const series = (name: string, labels: string, values: string, instance = 'a') => ({
    series: `hearsay_${name}{job="api",instance="${instance}",${labels}}`,
    values,
  })
  const member = (roster: string) => `roster="${roster}",roster_member="m"`
  const input_series = [
    series('job_unassigned_keys', 'name="stuck"', '0x9 2x10 0x80'),
    series('job_unassigned_keys', 'name="moving"', '0x9 5 5 0x90'),
    series('job_unassigned_keys', 'name="partitioned"', '4x100'),
    series('job_unassigned_keys', 'name="partitioned"', '0x100', 'b'),
    series('job_keys', 'name="gone"', '4x9 stale'),
    // OpenTelemetry keeps a series that is gone, at 0.
    series('job_keys', 'name="gone"', '4x9 0x90', 'b'),
    series('job_workers', 'name="gone"', '1x9 0x90', 'b'),
    series('job_keys', 'name="redeployed"', '4x9 stale'),
    series('job_keys', 'name="redeployed"', '_x10 4x90', 'b'),
    series('job_workers', 'name="redeployed"', '1x9 stale'),
    series('job_workers', 'name="redeployed"', '_x10 1x90', 'b'),
    series('roster_change_pending', 'roster="copying"', '0x9 1x40 0x50'),
    series('roster_member_filling', member('copying'), '0x9 1x40 0x50'),
    series('roster_member_missing', member('copying'), '0x12 1x2 0x85'),
    // The member that is scraped restarts while the change hangs.
    series('roster_change_pending', 'roster="hung"', '0x9 1x30 stale'),
    series('roster_change_pending', 'roster="hung"', '_x41 1x40 0x20', 'b'),
    series('roster_member_filling', member('lost'), '0x9 1x20 0x70'),
    series('roster_member_missing', member('lost'), '0x9 1x20 0x70'),
  ]
  const firing = (eval_time: string, alerts: Record<string, string>) => ({
    eval_time,
    expr: 'count by (alertname, name, roster) (ALERTS{alertstate="firing"})',
    exp_samples: Object.entries(alerts).map(([name, label]) => ({
      labels: `{alertname="Hearsay${name}",${label}}`,
      value: 1,
    })),
  })
  const [JobVanished, lost] = ['name="gone"', 'roster="lost"']
  const promql_expr_test = [
    firing('12m', {}),
    firing('16m', { JobVanished, KeysWithoutWorker: 'name="stuck"', RosterChangeStuck: lost }),
    firing('25m', { JobVanished, RosterChangeStuck: lost, RosterMemberMissing: lost }),
    firing('49m', { JobVanished }),
    firing('78m', { RosterChangeStuck: 'roster="hung"' }),
    firing('90m', {}),
  ]
  const [file, rules] = [join(scratch(t), 'test.yml'), new URL('prometheus/hearsay.rules.yml', docs)]
  const tests = [{ interval: '1m', input_series, promql_expr_test }]
  writeFileSync(
    file,
    JSON.stringify({ rule_files: [fileURLToPath(rules)], evaluation_interval: '1m', tests }),
  )
  const checked = spawnSync('promtool', ['test', 'rules', file], { encoding: 'utf8' })
  t.is(checked.status, 0, checked.stdout + checked.stderr)
})
