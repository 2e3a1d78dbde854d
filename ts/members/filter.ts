/** The hint that an error gives when a caller passes `tags` outside of `filter`. */
export const TAGS_IN_FILTER_HINT: Readonly<Record<string, string>> = {
  tags: 'filter? It holds tags, as in { filter: { tags: { role: ... } } }',
}
