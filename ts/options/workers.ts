// Recognises the processes that PM2 or `node:cluster` has started.

/** Whether this is a worker of `node:cluster`. Loads it lazily, because it costs memory. */
const isClusterWorker = (): boolean =>
  process.send !== undefined && process.getBuiltinModule('node:cluster').isWorker

/** Whether PM2 or `node:cluster` has started this process. */
export const isManagedWorker = (): boolean => process.env.NODE_APP_INSTANCE !== undefined || isClusterWorker()

/** Whether other workers run the same program. PM2's first instance does not count, because it may be the only one. */
export function hasSiblingWorkers(): boolean {
  // Other tools set `NODE_APP_INSTANCE` too, but only PM2 names the variable that has the instance's number.
  const numberVariable = process.env.instance_var
  if (numberVariable !== undefined && Number(process.env[numberVariable]) > 0) return true
  return process.env.exec_mode !== 'cluster_mode' && isClusterWorker()
}
