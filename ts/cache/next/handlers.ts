import { perProcess } from '../../common/per-process.ts'

/** Whether this process has created a `'use cache'` handler, which may still be starting its own cluster. */
export const useCacheHandlers: { exist: boolean } = perProcess('use-cache handlers', () => ({ exist: false }))
