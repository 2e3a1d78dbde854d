/** The longest TTL in the shared state: 1,000 years. A later expiry might not be a valid date. */
export const TTL_MAX_MS = 31_536_000_000_000
