import test from 'ava'
import { binding } from '../../ts/native.js'
import type { PhiModel } from '../../ts/options/options.js'
import { phiOf } from '../../ts/tools/phi-tail.js'

test('phi on this side is what the addon computes, for every model and silence', (t) => {
  const changed = new Float64Array(3)
  for (const model of ['normal', 'exponential', 'pekko'] satisfies PhiModel[]) {
    for (const minStdDevMs of [0, 3, 100]) {
      const native = binding().NativePhi.create({ model, minStdDevMs, acceptablePauseMs: 50 })
      for (let i = 0, now = 0; i < 20; i++, now += 950 + ((i * 37) % 100)) {
        changed[0] = now
        native.heartbeats(changed, 1)
      }
      const last = changed[0] as number
      let before = 0
      for (let silence = 0; silence < 1e15; silence = silence * 1.01 + 0.7) {
        const [ours, theirs] = [phiOf(model, changed, last + silence), native.phi(last + silence)]
        // Far below the mean both are next to nothing.
        const near = Math.abs(ours - theirs) <= 1e-12 * Math.max(theirs, 1e-3)
        t.true(near, `${model}, floor ${minStdDevMs}, after ${silence} ms: ${ours}, not ${theirs}`)
        t.true(ours >= before - 1e-13 * before, `${model} falls at ${silence} ms`)
        before = ours
      }
    }
  }
})
