import { wrongArgument } from '../common/check.js'
import { type Codec, encodePayload } from '../common/codec.js'
import { HearsayError } from '../common/errors.js'

/**
 * The topic on which the command line and the live page reach all members. Its payloads are JSON, whatever
 * the cluster's codec.
 */
export const OPERATOR_TOPIC = '\0hearsay/operator'
/** The namespace that tracing and metrics see for that topic, which marks it as internal. */
export const OPERATOR_SPACE = 'hearsay/operator'

/** @internal Prefix of all topics in namespaces. The namespace's name and U+0000 follow. */
export const SPACE_TOPICS = '\0hearsay/'

/** How the payloads of a topic are encoded. */
export interface Encoding {
  codec: Codec
  /**
   * Called for a payload that cannot be decoded. Returns true if it counted the payload, which suppresses the
   * `error` event.
   */
  undecodable?: (() => boolean) | undefined
}

/** @internal A namespace as messaging sees it. */
export interface Space extends Encoding {
  name: string
  /** Prefix of its topics. */
  prefix: string
}

/** A topic, resolved against its namespace. */
export interface Topic extends Encoding {
  /** The name on the wire and in the addon, with the namespace prefix. */
  full: string
  /** The name that the caller passed. */
  short: string
  namespace: string | undefined
}

/**
 * @internal Validates a topic name and resolves it in `space`. Without a namespace, `root` has the cluster's
 * encoding.
 */
export function resolveTopic(name: unknown, space: Space | undefined, root: Encoding): Topic {
  if (typeof name !== 'string' || !name.isWellFormed())
    throw wrongArgument('topic', 'a well-formed string', name)
  if (name === '') throw new HearsayError('ERR_HEARSAY_TOPIC', 'a topic must have 1..256 bytes, got none')
  if (space !== undefined) {
    const { codec, undecodable } = space
    return { full: space.prefix + name, short: name, namespace: space.name, codec, undecodable }
  }
  if (name.startsWith(SPACE_TOPICS) && name.includes('\0', 1)) {
    throw new HearsayError('ERR_HEARSAY_TOPIC', 'topics of this form are reserved for namespaces')
  }
  if (name === OPERATOR_TOPIC) {
    return {
      full: name,
      short: name,
      namespace: OPERATOR_SPACE,
      codec: 'json',
      undecodable: root.undecodable,
    }
  }
  return { full: name, short: name, namespace: undefined, codec: root.codec }
}

/**
 * Encodes a payload with the codec of its topic. A custom codec may reuse the returned buffer in its next
 * call.
 */
export function encodeFor(topic: Topic, payload: unknown): Uint8Array {
  return encodePayload(topic.codec, `the payload of '${topic.short}'`, payload)
}
