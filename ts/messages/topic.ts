import { wrongArgument } from '../common/check.ts'
import { type Codec, encodePayload } from '../common/codec.ts'
import { HearsayError } from '../common/errors.ts'
import { isInternal } from '../common/tracing.ts'

/**
 * The topic on which the command line and the live status page send requests to members. Its payloads are
 * JSON, whatever the cluster's codec.
 */
export const OPERATOR_TOPIC = '\0hearsay/operator'
/** Like `OPERATOR_TOPIC`, for requests about topics and slow calls. */
export const INSPECT_TOPIC = '\0hearsay/inspect'
/** The topic on which the native thread of a member lists its locks (`crates/addon/src/lock_list.rs`). */
export const LOCKS_TOPIC = '\0hearsay/locks'

/** Whether a topic is one of those on which members serve the command line and the live page. */
export const isOperatorTopic = (name: unknown): boolean =>
  name === OPERATOR_TOPIC || name === INSPECT_TOPIC || name === LOCKS_TOPIC

/** The namespace under which tracing and metrics see these topics, so that they treat them as internal. */
export const OPERATOR_SPACE = 'hearsay/operator'

/** @internal Prefix of all topics in namespaces. The namespace's name and U+0000 follow. */
export const SPACE_TOPICS = '\0hearsay/'

/** How the payloads of a topic are encoded. */
export interface Encoding {
  codec: Codec
  /**
   * Called for a payload that cannot be decoded. Returns true if it has counted the payload as malformed, in
   * which case no `error` event is emitted.
   */
  undecodable?: (() => boolean) | undefined
}

/** @internal The name, topic prefix and payload encoding of a namespace. */
export interface Space extends Encoding {
  name: string
  /** Prefix of its topics. */
  prefix: string
  /** Whether hearsay or one of its integrations uses the namespace, as opposed to the application. */
  isLibrary?(): boolean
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
 * @internal Validates a topic name, and adds the prefix and codec of the namespace `space`. A topic outside
 * any namespace uses `root`, the cluster's encoding.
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
  if (name.charCodeAt(0) === 0 && isOperatorTopic(name)) {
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
 * @internal Whether the requests on a topic run even after their caller has stopped waiting. Caches, claims and
 * integrations need their invalidations and transfers to arrive, however late.
 */
export function runsLate({ namespace }: Topic, space: Space | undefined): boolean {
  return isInternal(namespace) || space?.isLibrary?.() === true
}

/**
 * Encodes a payload with the codec of its topic. A custom codec may reuse the returned buffer in its next
 * call.
 */
export function encodeTopicPayload(topic: Topic, payload: unknown): Uint8Array {
  return encodePayload(topic.codec, `the payload of '${topic.short}'`, payload)
}
