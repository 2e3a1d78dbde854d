import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import { afterSignal } from '../support/signals.ts'

const examples = fileURLToPath(new URL('../../examples', import.meta.url))

const ORDER_NUMBERS = Array.from({ length: 23 }, (_, index) => index + 1).join(' ')

/** What each example prints, run as its first lines say. */
const SAYS = {
  chat: ['red sees online: blue red', 'red hears blue: hello', 'red sees online: red'],
  deployment: [
    'api-2 is ready and sees api-1 api-2',
    `api-1 has ended with code ${afterSignal(0)}, and api-2 sees api-2`,
  ],
  discovery: [
    'the gateway has found 3 servers',
    'one ends: every answer has the status 200',
    'one is killed: every answer has the status 200',
    'without servers: 503',
  ],
  fastify: [
    'the leader is old-1',
    'old-1 is killed: its stream is cut, and the next leader counts 5 orders',
    ...[1, 2, 3].map(
      (n) =>
        `new-${n} replaces a server, which exits with code ${afterSignal(0)}: its stream is ${afterSignal(0) === 0 ? 'finished' : 'cut'}`,
    ),
    `placed:   ${ORDER_NUMBERS}`,
    `received: ${ORDER_NUMBERS}`,
    'the leader counts 23 orders',
  ],
  graphql: [
    'a client of the first server hears data: {"data":{"commented":{"text":"from the second server"}}}',
    'a client of the first server hears data: {"data":{"commented":{"text":"from the first server, alone"}}}',
  ],
  'graphql-yoga': ['a client of the first server hears {"data":{"commented":"well said"}}'],
  mqtt: [
    'the display shows rooms/kitchen/temperature 21.5',
    'the first broker is killed',
    'the display shows rooms/kitchen/temperature 21.7',
  ],
  nestjs: [
    'a client of the first server hears hello from one of the second',
    'first 200 7',
    'second 200 7',
    'first 200 7',
    'second 429',
  ],
  'order-numbers': [
    '12 orders for 5 tickets: numbers 1 2 3 4 5',
    'a server is killed',
    '8 orders for 3 tickets: numbers 6 7 8',
  ],
  'page-views': ['3 servers report {"home":3}', 'a server is killed', '2 servers report {"home":5}'],
  'resumable-stream': [
    'the first server writes: Members ...',
    'after a reload the second one gives: Members tell each other what they know.',
    'later: It is finished: read it from your database.',
  ],
  'sharded-worker': [
    'started: each of 100 feeds has one worker, in shares of 25, 25, 25, 25',
    'one has ended: each of 100 feeds has one worker, in shares of 33, 33, 34',
    'one was killed: each of 100 feeds has one worker, in shares of 50, 50',
  ],
  tracing: [
    'ordered a book, 2 left',
    '8 spans in 1 trace:',
    'POST /orders (server in gateway)',
    '  place-order (client in gateway)',
    '    place-order (server in orders)',
    '      lock (internal in orders)',
    '      reserve (client in orders)',
    '        reserve (server in stock)',
    '      broadcast order-placed (producer in orders)',
    '        process order-placed (consumer in stock)',
  ],
  trpc: ['the first server brings one', 'the second server brings two', 'the second server brings three'],
}

/** What a server prints if the example runs for some seconds more after the other one was killed. */
const LONELY = /^hearsay: \S+: (no other member has answered|the seed \S+ does not answer).*\n/gm

for (const [name, lines] of Object.entries(SAYS)) {
  test.serial(`the example ${name} says what it should`, async (t) => {
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [`${examples}/${name}/main.mjs`], {
      timeout: 110_000,
    })
    t.is(stderr.replace(LONELY, ''), '')
    t.deepEqual(stdout.trim().split('\n'), lines)
  })
}

test('the example fastify compiles in strict mode', async (t) => {
  const tsc = `${examples}/../node_modules/typescript7/bin/tsc`
  const compiled = promisify(execFile)(process.execPath, [tsc, '-p', `${examples}/fastify`])
  t.like(await compiled.catch((error) => error), { stdout: '', stderr: '' })
})

test('the library alone loads none of what the integrations serve', async (t) => {
  const script = "require('hearsay'); console.log(Object.keys(require.cache).join('\\n'))"
  const { stdout } = await promisify(execFile)(process.execPath, ['--eval', script], { cwd: examples })
  t.regex(stdout, /dist[\\/]index\.cjs/)
  t.notRegex(stdout, /node_modules|integrations/)
})
