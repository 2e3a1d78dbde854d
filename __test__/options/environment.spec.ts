import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { environmentOptions, nameVariable } from '../../ts/options/environment.ts'

test('variables are trimmed, and lists may have one item per line', (t) => {
  const env = {
    HEARSAY_SEEDS: 'a:1\r\nb:2 c:3, d:4\n',
    HEARSAY_KEYS: 'one\ntwo\n',
    HEARSAY_BIND: '127.0.0.1:0\r',
    HEARSAY_ADVERTISE: ' 127.0.0.1:1\n',
    HEARSAY_CLUSTER: 'shop \n',
    HEARSAY_NAME: '\uFEFFweb 1\n',
    HEARSAY_BOOTSTRAP_EXPECT: '2\n',
    HEARSAY_DEPLOYMENT_SIZE: ' 3',
  }
  t.deepEqual(environmentOptions(env), {
    seeds: ['a:1', 'b:2', 'c:3', 'd:4'],
    keys: ['one', 'two'],
    bind: '127.0.0.1:0',
    advertise: '127.0.0.1:1',
    cluster: 'shop',
    name: 'web 1',
    bootstrapExpect: 2,
    deploymentSize: 3,
  })
})

test('a cluster size without seeds is rejected, unless it is one', (t) => {
  for (const name of ['HEARSAY_BOOTSTRAP_EXPECT', 'HEARSAY_DEPLOYMENT_SIZE']) {
    for (const size of ['', '1']) t.is(environmentOptions({ HEARSAY_SEEDS: '', [name]: size }), undefined)
    t.throws(() => environmentOptions({ HEARSAY_SEEDS: '', [name]: '3' }), {
      code: 'ERR_HEARSAY_OPTION',
      message: new RegExp(`^HEARSAY_SEEDS is empty, but ${name} is 3.* unset ${name}`),
    })
  }
})

test('a misspelled variable is rejected while the real one is empty', (t) => {
  for (const [misspelled, known] of Object.entries({
    HEARSAY_SEED: 'HEARSAY_SEEDS',
    HERSAY_SEEDS: 'HEARSAY_SEEDS',
    hearsay_seeds: 'HEARSAY_SEEDS',
    HEARSAY_BNID: 'HEARSAY_BIND',
    HEARSAY_BOOTSTRAP_EXPECTED: 'HEARSAY_BOOTSTRAP_EXPECT',
  })) {
    t.throws(() => environmentOptions({ [misspelled]: 'SECRET', [known]: '' }), {
      code: 'ERR_HEARSAY_OPTION',
      message: new RegExp(`^${misspelled} is set, but hearsay reads ${known}, which is empty\\.(?!.*SECRET)`),
    })
    t.notThrows(() => environmentOptions({ [misspelled]: '1', [known]: '1' }))
    t.notThrows(() => environmentOptions({ [misspelled]: '' }))
  }
  // A standalone process reads no key.
  t.is(environmentOptions({ HEARSAY_KEY: 'k' }), undefined)
})

test('the error for a misspelled key or label first gives the step that keeps a running cluster whole', (t) => {
  const seeded = { HEARSAY_SEEDS: '127.0.0.1:1' }
  t.throws(() => environmentOptions({ ...seeded, HEARSAY_KEY: 'k' }), {
    message:
      /empty\. If the cluster already runs without a key, unset HEARSAY_KEY and set HEARSAY_KEYS=none,/,
  })
  t.throws(() => environmentOptions({ ...seeded, HEARSAY_KEYS: 'none', HEARSAY_CLUSTERS: 'a' }), {
    message: /empty\. If the cluster already runs without a label, unset HEARSAY_CLUSTERS,/,
  })
})

test('the variables of Kubernetes services and of the command line are not misspellings', (t) => {
  const injected = ['PORT', 'SERVICE_HOST', 'SERVICE_PORT', 'PORT_7946_UDP'].flatMap((suffix) =>
    ['HEARSAY', 'HEARSAY_SEEDS', 'HEARSAY_CLUSTER'].map((service) => `${service}_${suffix}`),
  )
  const others = ['HTTP', 'TOKEN', 'READ_TOKEN', 'LOCK_TOKEN', 'ADDON_PATH', 'BUILT', 'HOME', 'HOST']
  const names = [...injected, ...others.map((suffix) => `HEARSAY_${suffix}`)]
  t.is(environmentOptions(Object.fromEntries(names.map((name) => [name, '1']))), undefined)
})

test('the error for an invalid variable names it', async (t) => {
  for (const name of [
    'HEARSAY_KEYS',
    'HEARSAY_SEEDS',
    'HEARSAY_BIND',
    'HEARSAY_ADVERTISE',
    'HEARSAY_NAME',
    'HEARSAY_CLUSTER',
    'HEARSAY_BOOTSTRAP_EXPECT',
    'HEARSAY_DEPLOYMENT_SIZE',
  ]) {
    const started = Cluster.start(
      environmentOptions({ HEARSAY_BIND: '127.0.0.1:0', [name]: `${'x'.repeat(300)}:y` }),
    )
    await t.throwsAsync(started.catch(nameVariable), {
      code: 'ERR_HEARSAY_OPTION',
      message: new RegExp(`^${name}: `),
    })
  }
})

test('the error for a variable that is not a number shows its text', async (t) => {
  for (const name of ['HEARSAY_BOOTSTRAP_EXPECT', 'HEARSAY_DEPLOYMENT_SIZE']) {
    const options = environmentOptions({ HEARSAY_BIND: '127.0.0.1:0', [name]: '"3"' })
    await t.throwsAsync(Cluster.start(options), { message: /, got '"3"'$/ })
  }
})

test('the error for an invalid option names its variable', async (t) => {
  for (const [env, message] of [
    [{ HEARSAY_BOOTSTRAP_EXPECT: 'many' }, /^HEARSAY_BOOTSTRAP_EXPECT: bootstrapExpect must be/],
    [{ HEARSAY_KEYS: 'short' }, /^HEARSAY_KEYS: keys\[0\] must be/],
  ] as const) {
    const started = Cluster.start(environmentOptions({ HEARSAY_BIND: '127.0.0.1:0', ...env }))
    await t.throwsAsync(started.catch(nameVariable), { code: 'ERR_HEARSAY_OPTION', message })
  }
})
