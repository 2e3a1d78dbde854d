import { natives } from '../addon/natives.js'
import type { Finding } from '../addon/reader.js'
import { getOrMake } from '../common/maps.js'
import { perProcess } from '../common/per-process.js'

/** Returns the current problem of an integration, if it has one. */
type Probe = () => Pick<Finding, 'code' | 'detail' | 'facts'> | undefined

/** By the addon's object of a member. */
const probes = perProcess('probes', () => new WeakMap<object, Probe[]>())

/** Lets an integration add a warning to the health of a running cluster. */
export function addProbe(cluster: object, probe: Probe): void {
  const native = natives.get(cluster)
  if (native !== undefined) getOrMake(probes, native, () => []).push(probe)
}

/** The current findings of a member's probes. */
export function probed(native: object): Finding[] {
  const found = (probes.get(native) ?? []).flatMap((probe) => probe() ?? [])
  return found.map((finding) => ({ ...finding, own: false, member: '', address: '' }))
}
