import type { Finding } from '../addon/reader.ts'
import { type HealthProbe, internalsOf } from '../internals.ts'

/** Lets a feature or an integration add a warning to the health of a running cluster. */
export function addProbe(cluster: object, probe: HealthProbe): void {
  const { native, healthProbes } = internalsOf(cluster)
  if (native !== undefined) healthProbes.push(probe)
}

/** Runs the health checks that features and integrations have added, and returns their warnings. */
export function probeFindings(cluster: object): Finding[] {
  const found = internalsOf(cluster).healthProbes.flatMap((probe) => probe() ?? [])
  return found.map((finding) => ({ own: false, ...finding, member: '', address: '' }))
}
