import { existsSync } from 'node:fs'
import { HearsayError } from '../common/errors.ts'
import type { ClusterInternals } from '../internals.ts'

/** @internal A program that has removed its storage directory, as tests do, does not want the unsaved writes. */
export const wantsWritesSaved = ({ storagePath }: ClusterInternals): boolean =>
  storagePath !== undefined && existsSync(storagePath)

/** @internal The error of a member that has stopped before its writes were on disk. It is returned only once. */
export function takeUnsavedWritesError(internals: ClusterInternals): HearsayError | undefined {
  const { unsavedKeyCount, storagePath } = internals
  internals.unsavedKeyCount = undefined
  if (unsavedKeyCount === undefined || !wantsWritesSaved(internals)) return undefined
  const keys = unsavedKeyCount === 1 ? '1 key' : `${unsavedKeyCount} keys`
  const text = `the member has left without saving the changes of ${keys} in ${storagePath}. Check that disk, then repeat the writes.`
  return new HearsayError('ERR_HEARSAY_STORAGE', text)
}
