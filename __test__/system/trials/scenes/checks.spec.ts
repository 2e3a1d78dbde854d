import test from 'ava'

const { checkMet, checkStart, compareLeave, compareMail, overtaken } = await import('./checks.mjs' as string)

const write = (token: number, at: number): object => ({ key: 'k', token, at })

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

test('the checks of the scenes with messages notice each violation', (t) => {
  const unsure = { id: 2, code: 'ERR_HEARSAY_UNKNOWN_MEMBER', mayHaveRun: true }
  t.deepEqual(compareLeave([{ id: 1 }, unsure], [{ id: 1 }]), [
    'as a member left, request 2 ran 0 times and failed with ERR_HEARSAY_UNKNOWN_MEMBER, mayHaveRun: true',
  ])
  t.deepEqual(compareMail([{ id: 1 }, unsure, { id: 3 }, { id: 4 }], [1, 3, 3]), [
    'send 3 was delivered 2 times',
    'send 4 was delivered 0 times',
  ])
  t.deepEqual(overtaken([0, 2, 4, 3, 1].map((id, at) => ({ id, at }))), { id: 1, by: 3 })
})
