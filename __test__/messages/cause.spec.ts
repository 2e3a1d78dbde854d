import test from 'ava'
import { responderError } from '../../ts/messages/cause.ts'
import { startSteadyMember } from '../support/steady.ts'

const fieldsOf = (error: Error | undefined) => {
  const { name, message, code } = (error?.cause ?? {}) as { name?: string; message?: string; code?: unknown }
  return { name, message, code }
}

test("a responder's error is the cause of ERR_HEARSAY_RESPONDER, with its name and code", async (t) => {
  await using a = await startSteadyMember({ name: 'a' })
  await using b = await startSteadyMember({ name: 'b', seeds: [a.self.address], tags: { role: 'b' } })
  await a.waitFor({ members: 2 })
  for (const cluster of [a, b]) {
    cluster.respond('fails', async () => {
      throw Object.assign(new RangeError('no déjà vu'), { code: 'E_STOCK', secret: 'stays here' })
    })
  }
  const errors: (Error | undefined)[] = []
  for (const who of ['a', 'b', { tags: { role: 'b' } }])
    errors.push(await t.throwsAsync(a.request(who, 'fails')))
  for await (const { error } of a.query('fails')) errors.push(error)
  t.is(errors.length, 5)
  for (const error of errors) {
    t.like(error, { code: 'ERR_HEARSAY_RESPONDER', message: 'no déjà vu', mayHaveRun: true })
    t.deepEqual(fieldsOf(error), { name: 'RangeError', message: 'no déjà vu', code: 'E_STOCK' })
    t.true(error?.cause instanceof Error && !('secret' in error.cause))
  }
})

test('any value thrown by a responder reaches the caller as the cause', async (t) => {
  await using a = await startSteadyMember({ name: 'a' })
  await using b = await startSteadyMember({ name: 'b', seeds: [a.self.address] })
  const hostile = Object.defineProperty(new Error('getter'), 'code', {
    get() {
      throw new Error('no code')
    },
  })
  const cases: [thrown: unknown, name: string, message: string, code?: unknown][] = [
    ['text', 'Error', 'text'],
    [null, 'Error', 'null'],
    [hostile, 'Error', 'getter'],
    [Object.assign(new Error('grpc'), { code: 14 }), 'Error', 'grpc', 14],
    [Object.assign(new Error('odd'), { code: { a: 1n }, name: 'N'.repeat(999) }), 'N'.repeat(128), 'odd'],
  ]
  a.respond('throws', (n) => Promise.reject(cases[n as number]?.[0]))
  for (const [n, [, name, message, code]] of cases.entries()) {
    t.deepEqual(fieldsOf(await t.throwsAsync(b.request('a', 'throws', n))), { name, message, code })
  }
})

test('an error reply with a malformed name and code still becomes a typed error', (t) => {
  for (const bytes of [[255], [255, 9, 9], [255, 1, 0, 123, 65], [255, 1, 0, 49, 65]]) {
    const error = responderError(Buffer.from(bytes))
    t.deepEqual([error.code, error.cause], ['ERR_HEARSAY_RESPONDER', undefined])
  }
})
