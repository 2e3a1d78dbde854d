/** The hint that an error gives when a caller passes `tags` outside of `filter`. */
export const IN_FILTER: Readonly<Record<string, string>> = {
  tags: 'filter? It holds tags, as in { filter: { tags: { role: ... } } }',
}
