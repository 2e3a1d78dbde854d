import { createRequire } from 'node:module'

/** Loads a client that only the benchmarks need. */
export const need = createRequire(new URL('../../peers/node/package.json', import.meta.url))

/** Loads connect-redis by its file, because the package exports nothing for `require`. */
export const needConnectRedis = () => need('./node_modules/connect-redis/dist/connect-redis.js')
