import test from 'ava'

interface History {
  calls: object[]
  writes: object[]
}
const { check, checkMet, checkStart } = (await import('./lock-checker.mjs' as string)) as {
  check(history: History): string[]
  checkMet(before: object[], since: object[]): string[]
  checkStart(claims: object[]): string[]
}

const lock = (token: number, [start, began, done]: [number, number, number], result = 'ok'): object => ({
  ...{ op: 'lock', key: 'k', token, start, began, done, end: done + 1, result },
})
const write = (token: number, at: number, untagged?: number): object => ({ key: 'k', token, at, untagged })

test('a history that keeps the promises passes', (t) => {
  const calls = [
    lock(1, [0, 1, 5]),
    lock(2, [0, 6, 20], 'ERR_HEARSAY_LOCK_LOST'),
    lock(3, [2, 10, 15]),
    { op: 'lock', key: 'k', start: 3 },
    { op: 'claim', key: 'job', start: 1, end: 2, result: 'true' },
    { op: 'claim', key: 'job', start: 1, end: 3, result: 'false' },
  ]
  t.deepEqual(check({ calls, writes: [write(3, 12), write(1, 3), write(1, 4, 1_000), write(2, 7)] }), [])
})

test('each broken promise is noticed', (t) => {
  const claim = { op: 'claim', key: 'job', start: 1, end: 2, result: 'true' }
  const broken: [RegExp, History][] = [
    [/token 1 wrote 2 ns after 2/, { calls: [], writes: [write(1, 1), write(2, 3), write(1, 5)] }],
    [/token 1 was granted after 2/, { calls: [lock(2, [0, 1, 2]), lock(1, [3, 4, 5])], writes: [] }],
    [/resolved, but 2 had the key/, { calls: [lock(1, [0, 1, 9]), lock(2, [0, 3, 5])], writes: [] }],
    [/token 2 began to lead without the tag/, { calls: [], writes: [write(1, 1), write(2, 3, 0)] }],
    [/token 1 led for 1005 ms without the tag/, { calls: [], writes: [write(1, 1), write(1, 3, 1_005)] }],
    [/claimed by 2 calls/, { calls: [claim, claim], writes: [] }],
  ]
  for (const [text, history] of broken) t.regex(check(history).join(), text)
})

test('of members that start at once one gets a key, unless they took too long to meet', (t) => {
  const claim = (result: string, end = 1): object => ({ key: 'job', start: 0, end, result })
  t.deepEqual(checkStart([claim('true'), claim('false')]), [])
  t.deepEqual(checkStart([claim('true'), claim('true', 6e9)]), [])
  t.regex(checkStart([claim('true'), claim('true')]).join(), /claimed by 2 members/)
  t.regex(checkStart([claim('false')]).join(), /claimed by 0 members/)
  t.regex(checkStart([claim('true'), claim('ERR_HEARSAY_TIMEOUT')]).join(), /failed with ERR_HEARSAY_TIMEOUT/)
})

test('after two clusters have met, a key has a holder with its largest token', (t) => {
  const before = [write(9, 1), write(1, 2)]
  t.deepEqual(checkMet(before, [write(10, 3)]), [])
  t.regex(checkMet(before, [write(1, 3)]).join(), /token 1 still writes after 9/)
  t.regex(checkMet(before, [write(10, 3), write(9, 4)]).join(), /token 9 wrote 1 ns after 10/)
  t.regex(checkMet(before, []).join(), /has no holder/)
})
