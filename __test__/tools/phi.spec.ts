import test from 'ava'
import { PhiAccrualDetector } from '../../ts/index.ts'
import type { PhiModel } from '../../ts/options/options.ts'

test('phi is 0 before two heartbeats and rises with silence', (t) => {
  const detector = new PhiAccrualDetector()
  t.is(detector.phi(0), 0)
  detector.heartbeat(1_000)
  t.is(detector.phi(1_000_000), 0)
  for (let now = 2_000; now <= 20_000; now += 1_000) detector.heartbeat(now)
  t.is(detector.mean, 1_000)
  t.is(detector.stdDev, 0)
  t.is(detector.samples, 19)
  const [early, due, late] = [detector.phi(20_100), detector.phi(21_000), detector.phi(21_500)]
  t.true(early < due && due < late)
  // At the mean, the tail probability is 0.5.
  t.true(Math.abs(due - Math.log10(2)) < 1e-12)
  // Five standard deviations of 100 ms. The tail probability beyond 5 sigma is 2.866515718791939e-7.
  t.true(Math.abs(late + Math.log10(2.866515718791939e-7)) < 1e-9)
  t.true(detector.isAvailable(21_500))
  t.false(detector.isAvailable(21_600))
})

test('stdDev is the population standard deviation', (t) => {
  const detector = new PhiAccrualDetector({ windowSize: 2 })
  for (const now of [0, 5_000, 6_000, 9_000]) detector.heartbeat(now)
  t.is(detector.mean, 2_000)
  t.is(detector.stdDev, 1_000)
})

test('the exponential model depends only on the mean', (t) => {
  const detector = new PhiAccrualDetector({ model: 'exponential' })
  for (let now = 0; now <= 5_000; now += 1_000) detector.heartbeat(now)
  t.true(Math.abs(detector.phi(8_000) - 3 * Math.LOG10E) < 1e-12)
})

test('invalid timestamps are rejected and change nothing', (t) => {
  const detector = new PhiAccrualDetector()
  detector.heartbeat(1_000)
  detector.heartbeat(2_000)
  for (const bad of [Number.NaN, Number.POSITIVE_INFINITY, 1_999]) {
    t.throws(() => detector.heartbeat(bad), { code: 'ERR_HEARSAY_TIME' })
    t.throws(() => detector.phi(bad), { code: 'ERR_HEARSAY_TIME' })
    t.throws(() => detector.isAvailable(bad), { code: 'ERR_HEARSAY_TIME' })
  }
  t.throws(() => detector.heartbeat('3000' as never), { code: 'ERR_HEARSAY_ARGUMENT', message: /got '3000'/ })
  t.is(detector.samples, 1)
})

test('PhiAccrualDetector rejects invalid options', (t) => {
  t.throws(() => new PhiAccrualDetector({ threshold: 0 }), {
    code: 'ERR_HEARSAY_OPTION',
    message: 'threshold must be > 0, got 0',
  })
  t.throws(() => new PhiAccrualDetector({ model: 'gauss' } as never), {
    code: 'ERR_HEARSAY_OPTION',
    message: /^model must be/,
  })
})

test('phiAll() returns the phi of each detector, in order', (t) => {
  const detectors = Array.from({ length: 50 }, (_, i) => {
    const detector = new PhiAccrualDetector(i % 3 === 0 ? { model: 'exponential' } : {})
    for (let now = 0; now <= 10_000; now += 500 + i) detector.heartbeat(now)
    return detector
  })
  const silent = new PhiAccrualDetector()
  const all = [...detectors, silent]
  const expected = all.map((detector) => detector.phi(11_000))
  t.deepEqual([...PhiAccrualDetector.phiAll(all, 11_000)], expected)
  t.is(expected.at(-1), 0)
  // The caller may pass an output array, which may be longer.
  const into = new Float64Array(60).fill(-1)
  t.is(PhiAccrualDetector.phiAll(all, 11_000, into), into)
  t.deepEqual([...into.slice(0, 51)], expected)
  t.true(into.slice(51).every((value) => value === -1))
  t.is(PhiAccrualDetector.phiAll([], 0).length, 0)
})

test('heartbeats that are batched across detectors give the same phi as those that are read one by one', (t) => {
  const create = () => Array.from({ length: 7 }, (_, i) => new PhiAccrualDetector({ windowSize: 20 + i }))
  const [batched, single] = [create(), create()]
  const timeOf = (beat: number, i: number): number => beat * 1_000 + ((beat * 37 * (i + 1)) % 400)
  for (let beat = 0; beat < 100; beat++)
    for (const [i, detector] of single.entries()) {
      detector.heartbeat(timeOf(beat, i))
      detector.phi(timeOf(beat, i))
    }
  for (let beat = 0; beat < 100; beat++)
    for (const [i, detector] of batched.entries()) {
      detector.heartbeat(timeOf(beat, i))
      // A rejected time must not cost the other detectors their batch.
      if (beat === 90) t.throws(() => detector.heartbeat(0), { code: 'ERR_HEARSAY_TIME' })
    }
  const expected = single.map((detector) => detector.phi(100_500))
  t.is(new Set(expected).size, 7)
  t.deepEqual([...PhiAccrualDetector.phiAll(batched, 100_500)], expected)
})

test('phiAll() rejects invalid timestamps, detectors and output arrays', (t) => {
  const detector = new PhiAccrualDetector()
  detector.heartbeat(1_000)
  const all = (...args: unknown[]) => (PhiAccrualDetector.phiAll as (...args: unknown[]) => unknown)(...args)
  t.throws(() => all([detector], 999), { code: 'ERR_HEARSAY_TIME', message: /before the last heartbeat/ })
  t.throws(() => all([detector], '2000'), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => all([detector, {}], 2_000), { code: 'ERR_HEARSAY_ARGUMENT', message: /^detectors\[1\]/ })
  t.throws(() => all(undefined, 2_000), { code: 'ERR_HEARSAY_ARGUMENT', message: /^detectors must be/ })
  t.throws(() => all([detector], 2_000, new Float64Array(0)), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /^into/,
  })
  t.throws(() => all([detector], 2_000, [0]), { code: 'ERR_HEARSAY_ARGUMENT', message: /^into/ })
})

test('phi never falls with the elapsed time, in any model', (t) => {
  for (const model of ['normal', 'exponential', 'pekko'] satisfies PhiModel[]) {
    const detector = new PhiAccrualDetector({ model, acceptablePauseMs: 50 })
    for (let i = 0; i <= 20; i++) detector.heartbeat(i * 1_000)
    let before = 0
    for (let silence = 0; silence < 1e15; silence = silence * 1.01 + 0.7) {
      const phi = detector.phi(20_000 + silence)
      t.true(phi >= before - 1e-13 * before, `${model} falls at ${silence} ms`)
      before = phi
    }
    t.true(before > 8, model)
  }
})
