// The application's `cluster.js`, which listings of the manual import.
export declare const cluster: import('hearsay').LazyCluster
