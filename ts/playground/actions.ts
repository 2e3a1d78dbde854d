import { boolean, type Check, integer, object, oneOf, wrong } from '../common/check.ts'
import { type Action, KEY_LENGTH_MAX, PHI_MODELS, RANGES, STYLES, VALUE_LENGTH_MAX } from './model.ts'

const textOf =
  (min: number, max: number): Check<string> =>
  (value, path) => {
    if (typeof value === 'string' && value.length >= min && value.length <= max) return value
    const shown = typeof value === 'string' ? `${value.length} characters` : undefined
    throw wrong(path, `text of ${min} to ${max} characters`, value, shown)
  }

const within = (name: keyof typeof RANGES): Check<number> => integer(RANGES[name][0], RANGES[name][1])

const settings = object({
  style: oneOf(...STYLES),
  fanout: within('fanout'),
  intervalMs: within('intervalMs'),
  flush: boolean,
  hotRounds: within('hotRounds'),
  settleMs: within('settleMs'),
  model: oneOf(...PHI_MODELS),
  threshold: within('threshold'),
  heartbeatMs: within('heartbeatMs'),
  verdict: oneOf('patient', 'prompt'),
  delayMs: within('delayMs'),
  jitterMs: within('jitterMs'),
  lossPercent: within('lossPercent'),
})

const member = textOf(1, 16)
const key = textOf(1, KEY_LENGTH_MAX)

/** The fields of each action. All are required. */
const FIELDS: Readonly<Record<Action['type'], Readonly<Record<string, Check<unknown>>>>> = {
  write: { member, key, value: textOf(0, VALUE_LENGTH_MAX) },
  delete: { member, key },
  select: { member },
  silence: { member },
  resume: { member },
  kill: { member },
  leave: { member },
  restart: { member },
  configure: { settings },
  story: { id: textOf(1, 16) },
  open: {},
  'take-over': {},
  add: {},
  split: {},
  heal: {},
  fill: {},
  reset: {},
}

const actionType = oneOf(...(Object.keys(FIELDS) as Action['type'][]))

/** Validates the body of a request. Throws `ERR_HEARSAY_OPTION`. */
export function checkAction(body: Readonly<Record<string, unknown>>): Action {
  const type = actionType(body.type, 'type')
  const fields = Object.entries(FIELDS[type]).map(([name, check]) => [name, check(body[name], name)])
  return { type, ...Object.fromEntries(fields) }
}
