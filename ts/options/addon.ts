// Converts the checked options for the addon, and the addon's rejection of them to an error.
import type { PlainEvent } from '../addon/events.ts'
import { fromNative, type HearsayError } from '../common/errors.ts'
import { withReason } from '../common/reasons.ts'
import type { StartOptions } from '../native.ts'
import type { CheckedOptions } from './check.ts'
import { engineGossip } from './gossip.ts'

/** Formats an option's value for `Config::set` in Rust. */
const textOf = (value: unknown): string =>
  typeof value === 'object' && value !== null ? Object.values(value).join(' ') : String(value)

/** The checked options in the form that the addon takes. */
export function nativeOptions(options: CheckedOptions): StartOptions {
  const { name, cluster, bind, advertise, profile, seeds, tags, keys, storage, givenName, ...others } =
    options
  const { codec, logger, signal, waitsForState, extendsLeases, ...settings } = others
  if (settings.gossip !== undefined) settings.gossip = engineGossip(settings.gossip)
  // `bytesPerSecondMax`, if set, is also the default limit for messages.
  const messageBytesPerSecondMax = settings.bandwidth?.bytesPerSecondMax
  if (messageBytesPerSecondMax !== undefined)
    settings.bandwidth = { messageBytesPerSecondMax, ...settings.bandwidth }
  return {
    name,
    cluster,
    bind,
    profile,
    ...(extendsLeases ? { extendsLeases } : {}),
    ...(advertise === undefined ? {} : { advertise }),
    ...(storage === undefined ? {} : { storagePath: storage.path }),
    ...(typeof seeds === 'function' ? { seeds: [], seedsFollow: true } : { seeds }),
    tags: Object.entries(tags).flat(),
    keys,
    settings: Object.entries(settings).flatMap(([group, value]) =>
      typeof value === 'object'
        ? Object.entries(value).flatMap(([option, one]) => [`${group}.${option}`, textOf(one)])
        : [group, textOf(value)],
    ),
  }
}

type StartFailed = Extract<PlainEvent, { type: 'startFailed' }>

/**
 * Builds the error for a start that failed in the addon. The message begins with the responsible option, if
 * there is one.
 */
export function startFailure({ code, message, option, isDirectoryLocked }: StartFailed): HearsayError {
  // The message for an invalid option already begins with its name.
  const isInvalid = code === 'ERR_HEARSAY_OPTION'
  const prefix = option === '' || isInvalid ? '' : `${option}: `
  const error = fromNative(Object.assign(new Error(prefix + message), { code }))
  if (isInvalid) return withReason(error, { is: 'invalid-option', path: option })
  return isDirectoryLocked ? withReason(error, { is: 'directory-locked' }) : error
}
