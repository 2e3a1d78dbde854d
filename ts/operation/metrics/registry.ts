import { knownOptions } from '../../common/check.ts'
import { codeOf, HearsayError } from '../../common/errors.ts'
import { perProcess } from '../../common/per-process.ts'
import { setImmediate } from '../../common/timers.ts'
import type { Aggregator, Family, Sample } from './families.ts'

/** The part of a `Registry` of `@prometheus-io/client` or prom-client that hearsay needs. */
export interface MetricRegistry {
  /** Adds a metric family. */
  registerMetric(metric: never): void
  /** Removes a metric family. */
  removeSingleMetric(name: string): void
}

/** Options of `cluster.registerMetrics`. */
export interface RegisterOptions {
  /** Labels to add to every sample. Two members in one registry need different labels. */
  labels?: Readonly<Record<string, string>> | undefined
}

/** A member whose metrics are in a registry. */
interface RegisteredMember {
  readonly labels: Readonly<Record<string, string>>
  families(): readonly Family[]
}

/** A sample in prom-client's format. `metricName` is set for a histogram's series. */
type PromClientSample = Omit<Sample, 'suffix'> & { metricName?: string }

/**
 * The part of a metric that prom-client uses. `name` is mutable, because prom-client changes it for the
 * OpenMetrics format.
 */
interface RegisteredMetric {
  name: string
  readonly help: string
  readonly type: Family['type']
  readonly aggregator: Aggregator
  get(): Promise<Omit<RegisteredMetric, 'get' | 'reset'> & { values: PromClientSample[] }>
  reset(): void
}

const membersByRegistry = perProcess(
  'metric sources',
  () => new WeakMap<MetricRegistry, RegisteredMember[]>(),
)

/**
 * Reads a member's metric families. Returns none if the member has stopped without saving its final metrics,
 * because throwing would fail the scrape of the application's other metrics too.
 */
function familiesOf(source: RegisteredMember): readonly Family[] {
  try {
    return source.families()
  } catch (error) {
    if (codeOf(error) === 'ERR_HEARSAY_STOPPED') return []
    throw error
  }
}

function toPromClientMetric(
  members: readonly RegisteredMember[],
  { name, help, type, aggregator = 'sum' }: Family,
): RegisteredMetric {
  const values = (): PromClientSample[] =>
    members.flatMap((source) => {
      const family = familiesOf(source).find((candidate) => candidate.name === name)
      return (family?.samples ?? []).map(({ labels, value, suffix }) => ({
        labels: { ...labels, ...source.labels },
        value,
        ...(suffix && { metricName: name + suffix }),
      }))
    })
  const metric: RegisteredMetric = {
    name,
    help,
    type,
    aggregator,
    get: async () => ({ name: metric.name, help, type, aggregator, values: values() }),
    reset: () => {},
  }
  return metric
}

/**
 * Adds a member's metrics to a prom-client registry, and returns a function that removes them. Each scrape
 * reads the current values. Throws `ERR_HEARSAY_ARGUMENT` for an invalid registry, or if another member in it
 * has the same labels.
 */
export function register(
  registry: MetricRegistry,
  read: () => readonly Family[],
  options: RegisterOptions = {},
): () => void {
  if (typeof registry?.registerMetric !== 'function' || typeof registry.removeSingleMetric !== 'function') {
    throw new HearsayError(
      'ERR_HEARSAY_ARGUMENT',
      'the registry must be a Registry of @prometheus-io/client or prom-client',
    )
  }
  const labels = { ...knownOptions(options, ['labels']).labels }
  const key = JSON.stringify(Object.entries(labels).sort())
  const members = membersByRegistry.get(registry) ?? []
  if (members.some((source) => JSON.stringify(Object.entries(source.labels).sort()) === key)) {
    const text = `another member's metrics are in this registry with the same labels ${JSON.stringify(labels)}; give each its own`
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
  }
  let snapshot: readonly Family[] | undefined
  const source: RegisteredMember = {
    labels,
    // The registry collects each family separately, so cache one snapshot for the whole scrape.
    families: () => {
      if (snapshot === undefined) {
        snapshot = read()
        setImmediate(() => {
          snapshot = undefined
        })
      }
      return snapshot
    },
  }
  const names = source.families().map((family) => family.name)
  if (members.length === 0) {
    for (const family of source.families())
      registry.registerMetric(toPromClientMetric(members, family) as never)
    membersByRegistry.set(registry, members)
  }
  members.push(source)
  return () => {
    const at = members.indexOf(source)
    if (at < 0) return
    members.splice(at, 1)
    if (members.length > 0) return
    membersByRegistry.delete(registry)
    for (const name of names) registry.removeSingleMetric(name)
  }
}
