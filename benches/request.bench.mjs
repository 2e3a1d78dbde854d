// Requests to a member in another process, beside the same over plain TCP.
import { ASIDE, compare } from './messaging/compare.mjs'
import { table } from './report.mjs'

const kinds = ['hearsay', 'floor']
const { rows } = await compare({ only: ['requests'], kinds, rounds: 5, say: () => {} })
console.log(table(rows, kinds, ASIDE))
