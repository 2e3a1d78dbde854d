export const need: NodeJS.Require
