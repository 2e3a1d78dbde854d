import type { Finding } from '../addon/reader.js'
import { type HealthProbe, internalsOf } from '../internals.js'
import { UnprotectedHandlers } from './unprotected.js'

/** Lets a feature or an integration add a warning to the health of a running cluster. */
export function addProbe(cluster: object, probe: HealthProbe): void {
  const { native, healthProbes } = internalsOf(cluster)
  if (native !== undefined) healthProbes.push(probe)
}

/** Runs the health checks that features and integrations have added, and returns their warnings. */
export function probeFindings(cluster: object): Finding[] {
  const found = internalsOf(cluster).healthProbes.flatMap((probe) => probe() ?? [])
  return found.map((finding) => ({ ...finding, own: false, member: '', address: '' }))
}

/** Returns the cluster's registry of HTTP handlers that authenticate no caller. */
export function unprotectedHandlersOf(cluster: object): UnprotectedHandlers {
  const internals = internalsOf(cluster)
  internals.unprotectedHandlers ??= new UnprotectedHandlers()
  return internals.unprotectedHandlers
}

/** Reports an unprotected HTTP handler in `health()` until the returned function is called. */
export function reportUnprotected(cluster: object, unset: string | undefined): () => void {
  const known = unprotectedHandlersOf(cluster)
  const handler = { unset }
  known.all.add(handler)
  known.onChange()
  return () => {
    if (known.all.delete(handler)) known.onChange()
  }
}
