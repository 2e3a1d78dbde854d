import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { environmentOptions, nameVariable } from '../../ts/options/environment.js'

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

test.serial('an expected size without seeds causes one warning', async (t) => {
  const warnings: string[] = []
  const record = ({ message }: Error) => warnings.push(message)
  process.on('warning', record)
  t.teardown(() => process.off('warning', record))
  const countAfter = async (expected: string): Promise<number> => {
    t.is(environmentOptions({ HEARSAY_SEEDS: '', HEARSAY_BOOTSTRAP_EXPECT: expected }), undefined)
    await new Promise(setImmediate)
    return warnings.filter((text) => text.startsWith('HEARSAY_BOOTSTRAP_EXPECT is ignored')).length
  }
  t.deepEqual([await countAfter(''), await countAfter('1')], [0, 0])
  t.deepEqual([await countAfter('3'), await countAfter('3')], [1, 1])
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
