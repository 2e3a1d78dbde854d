export const HOST_TESTS: Record<string, Record<string, string[] | undefined>>
