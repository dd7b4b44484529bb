// Package audit keeps Writ's audit trail: a Merkle log of every change that the authority
// made. An operator cannot rewrite it unnoticed.
//
// The tree is that of RFC 6962 (golang.org/x/mod/sumdb/tlog). A record's hash is SHA-256(0x00
// ‖ record), and a node's is SHA-256(0x01 ‖ left ‖ right). Checkpoints are signed notes in
// the format of C2SP tlog-checkpoint: origin, size and root, signed with an Ed25519 key.
// Proofs of inclusion and consistency are those of RFC 6962.
//
// The trail has two parts. The replicated state holds an [Edge]: the size of the tree and the
// roots of its perfect subtrees. They give the tree's root, and every appended record changes
// them. A [Log] lies beside the state. It holds the records' bodies and all hashes, in
// append-only files.
//
// Start with [Open], or with [Start] for a new incarnation. Call [Log.Reconcile] with the
// state's edge, then [Log.Append] for each Raft entry that is applied, and [Log.Sync] before
// a snapshot that covers the entry. A node does this through a [Trail], which also fetches
// missing records from other nodes.
//
// To check a log, begin with [VerifyDir] on its files, or with [VerifyCheckpoint],
// [VerifyInclusion] and [VerifyConsistency] on a node's answers.
//
// # Files
//
//	commit                        the last durable state: origin, size, root, last Raft index; checksummed, replaced atomically
//	bodies-<first record>.seg     frames: length, batch position, Raft index, CRC-32C, record; a new segment at 64 MiB
//	hashes                        32 bytes for each node of the tree, at its stored hash index (tlog.StoredHashIndex)
//	index                         16 bytes a record: Raft index, offset in its segment, CRC-32C
//	checkpoints                   the saved signed checkpoints, oldest first
//
// All hashes are in one file in stored order, not in tiles. That order is strictly
// append-only, while a partial tile is rewritten many times. Any tile can be made with a
// short read (tlog.ReadTileData over [Log.ReadHashes]).
//
// # Limits
//
// The files' checksums find accidents; only signatures find forgery. A person who has the
// signing key and every copy of the log can write another history. So keep a checkpoint
// somewhere else and pass it to [VerifyDir].
//
// Records after the newest signed checkpoint are only as safe as the file system. A report
// therefore counts them. The Raft index of a frame is not part of the record's hash. If it
// must be signed, put it into the record.
package audit
