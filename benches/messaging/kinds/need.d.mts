export const need: NodeJS.Require
export function needConnectRedis(): ReturnType<typeof need>
