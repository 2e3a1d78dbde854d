/**
 * The types of a cluster's state values, messages and requests.
 *
 * @example
 * ```ts
 * import { Cluster } from 'hearsay'
 *
 * interface Schema {
 *   state: { [key: `flags/${string}`]: { on: boolean }; leader: string }
 *   topics: { 'user.changed': number }
 *   queries: { 'disk-free': (path: string) => number }
 * }
 * const cluster = await Cluster.start<Schema>()
 * const on: boolean | undefined = cluster.state.get('flags/beta')?.on
 * ```
 */
export interface SchemaShape {
  /** Maps state keys, or template literal patterns of keys, to value types. */
  state?: object
  /** Maps the topics of `broadcast` and `send` to payload types. */
  topics?: object
  /**
   * Maps the topics of `request` and `query` to functions from payload to answer. With a JSON codec,
   * `undefined` arrives as `null`, so declare an optional payload or answer with `| null`.
   */
  queries?: object
}

/** The types of a cluster without a schema: any key or topic, with `unknown` values. */
export interface AnySchema {
  state: { [key: string]: unknown }
  topics: { [topic: string]: unknown }
  /** Any topic, with `unknown` payloads and answers. */
  queries: Record<string, (payload: unknown) => unknown>
}

/**
 * The default schema, whose keys, topics and values have the types of {@link AnySchema}.
 *
 * It is `any`, so that a typed cluster can be passed wherever a plain `Cluster` is expected.
 */
// biome-ignore lint/suspicious/noExplicitAny: no other type takes each schema
export type NoSchema = any

/** One section of a schema, falling back to {@link AnySchema}. */
type PartOf<S extends SchemaShape, P extends keyof AnySchema> = 0 extends 1 & S
  ? AnySchema[P]
  : S extends { [K in P]: infer T extends object }
    ? T
    : AnySchema[P]

/** The type that a schema section declares for a name. */
type Under<Part, Name extends string> = Name extends keyof Part ? Part[Name] : unknown

/** Whether a schema declares a section. Asked before a name is looked up, so that a generic name needs none. */
type Declares<S extends SchemaShape, P extends keyof AnySchema> = 0 extends 1 & S
  ? false
  : S extends { [K in P]: object }
    ? true
    : false

/** The `state` section of a schema. */
export type StateOf<S extends SchemaShape> = PartOf<S, 'state'>

/** The state keys that a schema allows. */
export type KeyOf<S extends SchemaShape> = Extract<keyof StateOf<S>, string>

/** The value type of a state key. */
export type ValueOf<S extends SchemaShape, K extends string> =
  Declares<S, 'state'> extends false ? unknown : Under<StateOf<S>, K>

/**
 * Whether a key of type `K` can start with the prefix `P`. A placeholder, as in `flags/${string}`, matches
 * any remaining part of the prefix.
 */
type CanStartWith<K extends string, P extends string> = P extends `${infer A}${infer PRest}`
  ? K extends `${infer B}${infer KRest}`
    ? Record<never, never> extends Record<A | B, 1>
      ? true
      : A extends B
        ? CanStartWith<KRest, PRest>
        : false
    : string extends K
      ? true
      : false
  : true

type Matching<K extends string, P extends string> = K extends unknown
  ? CanStartWith<K, P> extends false
    ? never
    : K
  : never

/** The state keys that start with a prefix, or all keys if the prefix is known only at run time. */
export type KeyUnder<S extends SchemaShape, P extends string> = string extends P
  ? KeyOf<S>
  : [Matching<KeyOf<S>, P>] extends [never]
    ? KeyOf<S>
    : Matching<KeyOf<S>, P>

/** The `topics` section of a schema. */
export type TopicsOf<S extends SchemaShape> = PartOf<S, 'topics'>

/** The topics that a schema allows for `broadcast`, `send` and `subscribe`. */
export type TopicOf<S extends SchemaShape> = Extract<keyof TopicsOf<S>, string>

/** The type of a topic's payload. */
export type PayloadOf<S extends SchemaShape, T extends string> =
  Declares<S, 'topics'> extends false ? unknown : Under<TopicsOf<S>, T>

/** The `queries` section of a schema. */
export type QueriesOf<S extends SchemaShape> = PartOf<S, 'queries'>

/** The topics that a schema allows for `request`, `query` and `respond`. */
export type QueryOf<S extends SchemaShape> = Extract<keyof QueriesOf<S>, string>

/** The payload type of a request or query. */
export type QueryPayloadOf<S extends SchemaShape, T extends string> =
  Declares<S, 'queries'> extends false
    ? unknown
    : Under<QueriesOf<S>, T> extends (payload: infer P) => unknown
      ? P
      : unknown

/** The pub/sub topics whose payload is optional. */
export type BareTopicOf<S extends SchemaShape> = {
  [T in TopicOf<S>]: undefined extends PayloadOf<S, T> ? T : never
}[TopicOf<S>]

/** The request and query topics whose payload is optional. */
export type BareQueryOf<S extends SchemaShape> = {
  [T in QueryOf<S>]: undefined extends QueryPayloadOf<S, T> ? T : never
}[QueryOf<S>]

/**
 * The answer type of a request or query.
 *
 * With a JSON codec, a responder's `undefined` arrives as `null`, although this type says `undefined`. Declare
 * an optional answer as `T | null`.
 */
export type AnswerOf<S extends SchemaShape, T extends string> =
  Declares<S, 'queries'> extends false
    ? unknown
    : Under<QueriesOf<S>, T> extends (payload: never) => infer A
      ? A
      : unknown
