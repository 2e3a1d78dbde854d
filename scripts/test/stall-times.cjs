// @ts-check
// The schedule of the stalls that stalls.mjs causes.
const { randomInt } = require('node:crypto')

/** The longest stall exceeds the 2 s after which a cache clears itself. */
exports.randomStallMs = () => randomInt(300, 2_200)

/** How long a process runs between two stalls. */
exports.randomRunMs = () => randomInt(300, 1_500)

/**
 * Whether a test process blocks its event loop, while its native threads keep running. The others are paused as a whole.
 *
 * @param {number} pid
 */
exports.blocksItself = (pid) => pid % 2 === 0
