import { readFileSync } from 'node:fs'
import test from 'ava'
import { closestName } from '../../ts/common/check.ts'
import { HearsayError, type HearsayErrorCode } from '../../ts/common/errors.ts'
import { checkMemberFilter, tags } from '../../ts/common/member.ts'
import { checkWait } from '../../ts/common/wait.ts'
import { Cluster } from '../../ts/index.ts'
import { nativeOptions } from '../../ts/options/addon.ts'
import { checkClusterOptions, isLoopback, seedList } from '../../ts/options/check.ts'
import { PhiAccrualDetector } from '../../ts/tools/phi.ts'

type Any = Parameters<typeof checkClusterOptions>[0]

const refused = test.macro((t, options: unknown, code: HearsayErrorCode, message: string | RegExp) => {
  const error = t.throws(() => checkClusterOptions(options as Any), { instanceOf: HearsayError })
  t.is(error?.code, code)
  if (typeof message === 'string') t.is(error?.message, message)
  else t.regex(error?.message ?? '', message)
})

test('omitted options get their defaults', (t) => {
  const options = checkClusterOptions(undefined)
  t.regex(options.name, /.+-[0-9a-f]{8}$/)
  t.like(options, {
    cluster: '',
    bind: '127.0.0.1:0',
    seeds: [],
    tags: {},
    keys: [],
    profile: 'lan',
    codec: 'json',
  })
  t.not(checkClusterOptions({}).name, options.name)
})

const O = 'ERR_HEARSAY_OPTION'
const threshold = (threshold: unknown) => ({ failureDetector: { threshold } })
test(
  'rejects a negative threshold',
  refused,
  threshold(-1),
  O,
  'failureDetector.threshold must be > 0, got -1',
)
test(
  'rejects NaN as a number',
  refused,
  threshold(Number.NaN),
  O,
  'failureDetector.threshold must be > 0, got NaN',
)
test(
  'rejects a string as a number',
  refused,
  threshold('8'),
  O,
  "failureDetector.threshold must be > 0, got '8'",
)
test(
  'rejects an integer out of range',
  refused,
  { failureDetector: { windowSize: 1 } },
  O,
  'failureDetector.windowSize must be an integer in 2..10000, got 1',
)
test(
  'rejects a fraction as an integer',
  refused,
  { gossip: { fanout: 1.5 } },
  O,
  'gossip.fanout must be an integer in 1..16, got 1.5',
)
test(
  'rejects a seed without a port',
  refused,
  { seeds: ['nowhere'] },
  O,
  "seeds[0] must be 'host:port' with a port of 1..65535, got 'nowhere': the port is missing, as in 'nowhere:7946'",
)
test('rejects an almost valid address with a hint', (t) => {
  const hints: [string, string][] = [
    ['::1:7950', "an IPv6 address needs brackets, as in '[::1]:7950'"],
    ['fe80::1:7950', "an IPv6 address needs brackets, as in '[fe80::1]:7950'"],
    ['::1', "write an IPv6 address in brackets, followed by the port, as in '[::1]:7946'"],
    ['[::1]', "write an IPv6 address in brackets, followed by the port, as in '[::1]:7946'"],
    ['10.0.0.1', "the port is missing, as in '10.0.0.1:7946'"],
    ['http://db.internal:7946/', "use only 'db.internal:7946'"],
    ['a:1,b:1', 'pass each address as a separate string'],
  ]
  for (const [given, hint] of hints) {
    const error = t.throws(() => checkClusterOptions({ bind: given }))
    t.is(error?.message, `bind must be 'host:port', got '${given}': ${hint}`)
  }
  t.throws(() => checkClusterOptions({ bind: 'a b' }), { message: "bind must be 'host:port', got 'a b'" })
})
test('rejects a seed with port 0', refused, { seeds: ['a:1', 'b:0'] }, O, /^seeds\[1\] must be .* got 'b:0'$/)
test(
  'rejects a bind port above 65535',
  refused,
  { bind: '127.0.0.1:65536' },
  O,
  "bind must be 'host:port', got '127.0.0.1:65536'",
)
test('rejects advertise with port 0', refused, { advertise: 'me:0' }, O, /^advertise must be/)
test(
  'rejects an unknown option with a suggestion',
  refused,
  { seed: [] },
  O,
  'unknown option seed; did you mean seeds?',
)
test('rejects the option join and suggests seeds', refused, { join: [] }, O, /join; did you mean seeds\?$/)
test(
  'rejects an unknown nested option with a suggestion',
  refused,
  { failureDetector: { treshold: 8 } },
  O,
  'unknown option failureDetector.treshold; did you mean failureDetector.threshold?',
)
test(
  'rejects an unknown limit with a suggestion',
  refused,
  { limits: { valueBytes: 1 } },
  O,
  'unknown option limits.valueBytes; did you mean limits.valueBytesMax?',
)
test(
  'rejects an option named like a property of Object',
  refused,
  { constructor: 1 },
  O,
  /^unknown option constructor; there are name, /,
)
test(
  'rejects the option port and suggests bind',
  refused,
  { port: 7946 },
  O,
  "unknown option port; did you mean bind? It holds host and port, as in '0.0.0.0:7946'",
)
for (const name of ['id', 'nodeId'])
  test(
    `rejects the option ${name} and suggests name`,
    refused,
    { [name]: 'a' },
    O,
    `unknown option ${name}; did you mean name?`,
  )
test('undefined tags are omitted', (t) => {
  const { tags } = checkClusterOptions({ tags: { zone: undefined, role: 'db' } })
  t.deepEqual(tags, { role: 'db' })
  t.deepEqual(nativeOptions(checkClusterOptions({ tags: { zone: undefined } })).tags, [])
})
test('rejects options that are not an object', refused, null, O, 'options must be an object, got null')
test(
  'rejects a section that is not an object',
  refused,
  { gossip: 'fast' },
  O,
  "gossip must be an object, got 'fast'",
)
test(
  'rejects an empty name',
  refused,
  { name: '' },
  O,
  "name must be 1..128 bytes of printable UTF-8, got ''",
)
test('rejects a name over 128 bytes', refused, { name: 'é'.repeat(65) }, O, /^name must be 1..128 bytes/)
test('rejects a name with a control character', refused, { name: 'a\nb' }, O, /^name must be/)
test('rejects a name with a lone surrogate', refused, { name: '\ud800' }, O, /^name must be/)
test(
  'rejects an unknown profile',
  refused,
  { profile: 'moon' },
  O,
  "profile must be 'local' or 'lan' or 'wan', got 'moon'",
)
test(
  'rejects an unknown gossip mode',
  refused,
  { gossip: { style: 'shout' } },
  O,
  "gossip.style must be 'tree' or 'push' or 'pull' or 'push-pull' or 'lazy-push', got 'shout'",
)
const rumor = (rumor: unknown) => ({ gossip: { rumor } })
const whole = /^gossip\.rumor must be 'adaptive' or \{ feedback, loss, k \}, got /
test('rejects an unknown rumor preset', refused, rumor('cold'), O, whole)
test('rejects incomplete rumor settings', refused, rumor({ feedback: true, k: 2 }), O, whole)
test(
  'rejects rumor.k out of range',
  refused,
  rumor({ feedback: true, loss: 'coin', k: 0 }),
  O,
  'gossip.rumor.k must be an integer in 1..255, got 0',
)
test(
  'rejects an unknown rumor.loss',
  refused,
  rumor({ feedback: true, loss: 'dice', k: 1 }),
  O,
  "gossip.rumor.loss must be 'coin' or 'counter', got 'dice'",
)
test(
  'rejects a non-boolean rumor.feedback',
  refused,
  rumor({ feedback: 1, loss: 'coin', k: 1 }),
  O,
  'gossip.rumor.feedback must be true or false, got 1',
)
test(
  'rejects a misspelled rumor field',
  refused,
  rumor({ feedbak: true }),
  O,
  /did you mean gossip\.rumor\.feedback\?$/,
)

test('rejects a string as storage', refused, { storage: '/tmp/x' }, O, /^storage must be an object/)
test(
  'rejects storage without a path',
  refused,
  { storage: {} },
  O,
  /^storage\.path must be the path of a directory/,
)
test(
  'rejects a storage path that is not a string',
  refused,
  { storage: { path: 7 } },
  O,
  /^storage\.path must be the path of a directory/,
)
test(
  'rejects a misspelled storage field',
  refused,
  { storage: { pth: '/tmp/x' } },
  O,
  /did you mean storage\.path/,
)
test(
  'rejects a key of 31 bytes',
  refused,
  { keys: [new Uint8Array(31)] },
  O,
  'keys[0] must be 32 bytes or their base64, got 31 bytes',
)
for (const [title, text, got] of [
  ['rejects a passphrase as a key', 'secret', 'the base64 of 4 bytes'],
  ['rejects a base64 key of 16 bytes', Buffer.alloc(16).toString('base64'), 'the base64 of 16 bytes'],
  ['rejects a key in hex', 'ab'.repeat(32), "64 hexadecimal digits: pass Buffer.from(text, 'hex')"],
  [
    'rejects a key in quotes',
    `"${Buffer.alloc(32, 1).toString('base64')}"`,
    'a string in quotes: remove them',
  ],
  ['rejects a key that is not base64', 'not this!', 'a string that is not base64'],
  ['rejects an undefined key', undefined, 'undefined: is its environment variable or file set?'],
  ['rejects an empty key', ' \n', 'an empty string: is its environment variable or file set?'],
] as const) {
  test(title, refused, { keys: [text] }, O, `keys[0] must be 32 bytes or their base64, got ${got}`)
}

test('keys may have whitespace, a byte order mark or base64url encoding', (t) => {
  const text = Buffer.alloc(32, 7).toString('base64')
  const url = Buffer.alloc(32, 0xff).toString('base64url')
  for (const given of [`${text}\n`, `${text}\r\n`, `\ufeff${text}`, ` ${text}\t`, Buffer.from(`${text}\n`)]) {
    t.deepEqual(checkClusterOptions({ keys: [given] }).keys, [new Uint8Array(32).fill(7)])
  }
  t.deepEqual(checkClusterOptions({ keys: [url] }).keys, [new Uint8Array(32).fill(0xff)])
})

test('rejects an empty key list', refused, { keys: [] }, O, 'keys must be an array of 1..16 keys, got 0 keys')
test(
  'rejects a tag that is not a string',
  refused,
  { tags: { zone: 1 } },
  O,
  'tags.zone must be a string of at most 255 bytes, got 1',
)
test(
  'rejects tags over 512 bytes',
  refused,
  { tags: { a: 'x'.repeat(255), b: 'y'.repeat(255) } },
  'ERR_HEARSAY_TAGS',
  'tags must have at most 512 bytes encoded, got 516',
)
test(
  'rejects a settleMs that is not whole seconds',
  refused,
  { antiEntropy: { settleMs: 1500 } },
  O,
  'antiEntropy.settleMs must be whole seconds in 1000..60000, got 1500',
)
test(
  'rejects an unknown codec',
  refused,
  { codec: 'xml' },
  O,
  "codec must be 'json', 'json-lenient', 'bytes' or { encode, decode }, got 'xml'",
)
test('rejects a codec without decode', refused, { codec: { encode() {} } }, O, /^codec must be/)
test(
  'rejects a logger method that is not a function',
  refused,
  { logger: { info: 1 } },
  O,
  'logger.info must be a function, got 1',
)
test(
  'rejects a function as logger',
  refused,
  { logger: console.log },
  O,
  /^logger must be an object with the/,
)
test(
  'rejects a signal that is not an AbortSignal',
  refused,
  { signal: {} },
  O,
  'signal must be an AbortSignal, got {}',
)

test('errors never include a key', (t) => {
  const key = Buffer.alloc(33, 'K').toString('base64')
  const error = t.throws(() => checkClusterOptions({ keys: [key] }))
  t.false(error?.message.includes(key.slice(0, 8)))
})

test('a key may be given as bytes or as base64', (t) => {
  const key = Uint8Array.from({ length: 32 }, (_, i) => i * 7)
  const text = Buffer.from(key).toString('base64')
  t.deepEqual(checkClusterOptions({ keys: [key] }).keys, checkClusterOptions({ keys: [text] }).keys)
})

test('only the given options are passed to the addon', (t) => {
  const native = nativeOptions(
    checkClusterOptions({
      name: 'a',
      tags: { zone: 'x', role: 'y' },
      gossip: { intervalMs: 100, style: 'tree', rumor: 'adaptive' },
      failureDetector: { threshold: 9, patienceMs: 1000, model: 'exponential' },
      antiEntropy: { settleMs: 1000 },
      bandwidth: { bytesPerSecondMax: 10_000 },
      limits: { valueBytesMax: 100 },
    }),
  )
  t.deepEqual(native, {
    name: 'a',
    cluster: '',
    bind: '127.0.0.1:0',
    profile: 'lan',
    seeds: [],
    keys: [],
    tags: ['zone', 'x', 'role', 'y'],
    settings: [
      ['gossip.style', 'tree'],
      ['gossip.flush', 'true'],
      ['gossip.intervalMs', '100'],
      ['gossip.rumor', 'adaptive'],
      ['failureDetector.threshold', '9'],
      ['failureDetector.patienceMs', '1000'],
      ['failureDetector.model', 'exponential'],
      ['antiEntropy.settleMs', '1000'],
      ['bandwidth.messageBytesPerSecondMax', '10000'],
      ['bandwidth.bytesPerSecondMax', '10000'],
      ['limits.valueBytesMax', '100'],
      ['joinTimeoutMs', '1000'],
    ].flat(),
  })
})

test('the addon accepts every numeric option of the manual with its documented default', async (t) => {
  const manual = readFileSync(new URL('../../docs/reference/options.md', import.meta.url), 'utf8')
  const options: Record<string, object | number> = {}
  for (const [, path = '', value = ''] of manual.matchAll(/^\| `([\w.]+)` \| ([\d,]+)[^|]* \|/gm)) {
    const [group = '', name] = path.split('.')
    const number = Number(value.replaceAll(',', ''))
    if (name === undefined) options[group] = number
    else options[group] = Object.assign(options[group] ?? {}, { [name]: number })
  }
  t.deepEqual(Object.keys(options).sort(), [
    'antiEntropy',
    'bandwidth',
    'bootstrapExpect',
    'broadcastRetentionMs',
    'deploymentSize',
    'failureDetector',
    'forgetDeadAfterMs',
    'gossip',
    'joinTimeoutMs',
    'limits',
    'locks',
  ])
  t.is(options.joinTimeoutMs, checkClusterOptions({}).joinTimeoutMs)
  const cluster = await Cluster.start(options)
  t.is(cluster.size, 1)
  await cluster.stop()
})

test('an undefined option is treated as omitted', (t) => {
  t.deepEqual(
    checkClusterOptions({ name: 'a', cluster: undefined, gossip: undefined }),
    checkClusterOptions({ name: 'a' }),
  )
})

test('IPv4 and IPv6 addresses are accepted, and malformed ones are rejected', (t) => {
  t.deepEqual(seedList(['[::1]:7946', '10.0.0.1:7946', 'a-b.c_d:1'], 'seeds'), [
    '[::1]:7946',
    '10.0.0.1:7946',
    'a-b.c_d:1',
  ])
  for (const bad of ['::1:7946', ':1', 'a:', 'a:b', 'a:1:2', '[::1]', 'a b:1', 7946]) {
    t.throws(() => seedList([bad], 'seeds'), { message: /^seeds\[0\]/ })
  }
  t.true(isLoopback('127.0.0.1:0') && isLoopback('[::1]:7946') && isLoopback('localhost:1'))
  t.false(isLoopback('0.0.0.0:0') || isLoopback('10.127.0.1:1'))
})

test('tags are copied', (t) => {
  const given = { a: '1' }
  const checked = tags(given, 'tags')
  given.a = '2'
  t.is(checked.a, '1')
})

test('closestName() suggests the closest name', (t) => {
  t.is(closestName('fanuot', ['mode', 'fanout', 'rumor']), 'fanout')
  t.is(closestName('JOINTIMEOUT', ['joinTimeoutMs', 'profile']), 'joinTimeoutMs')
})

test('PhiAccrualDetector validates its options', (t) => {
  t.notThrows(() => new PhiAccrualDetector({ windowSize: 10 }))
  t.throws(() => new PhiAccrualDetector({ windowSize: 0 }), {
    message: 'windowSize must be an integer in 1..65536, got 0',
  })
  t.throws(() => new PhiAccrualDetector({ minStdDev: 1 } as object), {
    message: 'unknown option minStdDev; did you mean minStdDevMs?',
  })
})

test('checkWait validates timeoutMs and suggests known options', (t) => {
  t.throws(() => checkWait({ timeoutMs: -1 }, 'waitFor'), {
    message: /^waitFor\.timeoutMs must be an integer in 0\.\./,
  })
  t.throws(() => checkWait({ timeout: 1 }, 'leave'), {
    message: 'unknown option leave.timeout; did you mean leave.timeoutMs?',
  })
  t.throws(() => checkWait({ patience: 1 }, 'leave'), {
    message: /^unknown option leave\.patience; there are (leave\.\w+, )+leave\.\w+$/,
  })
})

test('checkMemberFilter validates the liveness filter', (t) => {
  t.deepEqual([...checkMemberFilter(undefined).liveness], ['alive', 'suspect'])
  t.deepEqual([...checkMemberFilter({ liveness: 'all' }).liveness], ['alive', 'suspect', 'dead', 'left'])
  t.deepEqual([...checkMemberFilter({ liveness: ['dead', 'left'] }).liveness], ['dead', 'left'])
  t.throws(() => checkMemberFilter({ liveness: 'faulty' }), {
    message: /^members\.liveness must be 'all' or/,
  })
})

test('checkWait rejects misspelled options and omits undefined ones', (t) => {
  t.throws(() => checkWait({ timeOut: 2 }, 'send'), { code: O, message: /^unknown option send\.timeOut/ })
  t.deepEqual(checkWait({ timeoutMs: undefined, signal: undefined }, 'send'), {})
})

test('the members option is rejected where it has no effect, and is never suggested', (t) => {
  t.throws(() => checkWait({ members: 3 }, 'lock'), { code: O, message: /^unknown option lock\.members/ })
  for (const name of ['quorum', 'headers']) {
    t.notRegex(t.throws(() => checkWait({ [name]: 1 }, 'request'), { code: O }).message, /members/)
  }
})

test('an error from the addon names the option', async (t) => {
  const refused = { advertise: 'no-such-interface', bind: 'name.invalid:0' }
  for (const [name, value] of Object.entries(refused)) {
    const message = new RegExp(`^${name}: ${value} does not resolve`)
    await t.throwsAsync(Cluster.start({ [name]: value, keys: ['none'] }), {
      code: 'ERR_HEARSAY_RESOLVE',
      message,
    })
  }
})
