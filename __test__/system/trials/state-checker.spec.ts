import test from 'ava'

const { check } = (await import('./state-checker.mjs' as string)) as {
  check(calls: object[]): string[]
}

/** A call of the run `a1`, `a2` or `b1` of the member `a` or `b`. A write has the value `v` with its time. */
const call = (op: string, run: string, at: number, more: object = {}): object => ({
  ...{ op, id: `v${at}`, name: run[0], run, key: 'k', start: at, end: at + 1, result: 'ok', ...more },
})
const set = (run: string, at: number, more?: object): object => call('set', run, at, more)
const remove = (run: string, at: number, found = true): object => call('delete', run, at, { found })
const get = (run: string, at: number, value?: string): object => call('get', run, at, { value })
const entries = (run: string, at: number, values: object, quiet?: number): object =>
  call('entries', run, at, { values: new Map(Object.entries(values)), quiet })

test('histories that keep the promises pass', (t) => {
  const kept: Record<string, object[]> = {
    'a write is under way': [set('a1', 0), set('a1', 10), get('b1', 20), get('b1', 30, 'v0')],
    'two writes in one millisecond': [set('a1', 0), set('b1', 1), get('b1', 10, 'v0')],
    'a later write follows a delete': [set('a1', 0), remove('a1', 10), set('b1', 20), get('a1', 30, 'v20')],
    'a delete found nothing': [set('a1', 0), remove('b1', 10, false), get('b1', 20, 'v0')],
    'the writer was killed': [set('a1', 0, { result: undefined }), get('b1', 10, 'v0')],
    'a write after the flush is lost': [call('flush', 'a1', 0), set('a1', 10), entries('a2', 20, {})],
    'a lifetime ends': [set('a1', 0, { ttlMs: 100 }), get('a1', 900, 'v0'), get('a1', 1_000)],
    'a lifetime ends between two reads': [
      set('a1', 0, { ttlMs: 100 }),
      entries('a1', 90, { k: 'v0' }, 1),
      entries('b1', 110, {}, 1),
    ],
  }
  for (const [name, calls] of Object.entries(kept)) t.deepEqual(check(calls), [], name)
})

test('each broken promise is noticed', (t) => {
  const broken: [RegExp, object[]][] = [
    [/v5, which nobody wrote/, [set('a1', 0), get('b1', 10, 'v5')]],
    [/v20, which nobody wrote/, [get('b1', 10, 'v20'), set('a1', 20)]],
    [/'other' the value v0, which nobody wrote/, [set('a1', 0), entries('b1', 10, { other: 'v0' })]],
    [
      /stays v0 on a, and missing on b/,
      [set('a1', 0), entries('a1', 10, { k: 'v0' }, 1), entries('b1', 20, {}, 1)],
    ],
    [/v0 after the set v10/, [set('a1', 0), set('b1', 10), entries('b1', 20, { k: 'v0' })]],
    [/v0 after the set v10/, [set('a1', 0), set('a1', 10), get('b1', 20, 'v10'), get('b1', 30, 'v0')]],
    [/v0 after the delete v10/, [set('a1', 0), remove('a1', 10), get('a1', 20, 'v0')]],
    [
      /v0 after the delete v10/,
      [set('a1', 0), get('b1', 5, 'v0'), remove('a1', 10), get('b1', 20), get('b1', 30, 'v0')],
    ],
    [/misses 'k' after the set v10/, [remove('b1', 0), set('a1', 10), get('a1', 20)]],
    [/misses 'k' after the set v0/, [set('a1', 0), call('flush', 'a1', 10), entries('a2', 20, {})]],
    [/misses 'k' after the set v0/, [set('a1', 0), call('spread', 'a1', 10), entries('b1', 20, {})]],
    [/ends the lifetime early/, [set('a1', 0, { ttlMs: 100 }), get('a1', 50)]],
    [/v0 after its lifetime/, [set('a1', 0, { ttlMs: 100 }), get('b1', 1_200, 'v0')]],
    [/flush v0 failed with ERR_HEARSAY_STORAGE/, [call('flush', 'a1', 0, { result: 'ERR_HEARSAY_STORAGE' })]],
  ]
  for (const [text, calls] of broken) t.regex(check(calls).join(), text)
})
