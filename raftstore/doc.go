// Package raftstore replicates a deterministic state machine with
// [github.com/hashicorp/raft]. It has its own log and stable store.
//
// Implement [StateMachine], [Open] a [Store] on a directory, wait for [Store.WaitLeader],
// then [Store.Propose] commands. If Propose returns no error, the command is on the disks of
// a majority and applied here. For a read on any node that must see the command, call
// [Store.ReadIndex] first.
//
// # Several nodes
//
// Open the first node with [Config.Bootstrap] and every other node with [Config.Join]. The
// leader then adds the others with [Store.AddNonvoter], and with [Store.Promote] once they
// have caught up.
//
// [NewTransport] connects the nodes by TLS 1.3, with keys that [TransportConfig.Authorize]
// knows. Besides Raft's messages it carries your own calls, for example to forward requests
// to the leader. Any node answers [Store.ReadIndex]; only the leader takes proposals. A
// membership change that would leave no majority of reachable voters is refused with
// [ErrQuorum].
//
// An id belongs to one node for good. A removed node ends with [ErrRemoved] and cannot come
// back under its id. A node that was offline at the time learns of its removal later, through
// [TransportConfig.Removed].
//
// With the timeouts of [ProfileLAN], a cluster fails over about half a second after its
// leader died or became unreachable. Close hands over leadership within milliseconds.
//
// [Store.Export] writes a snapshot to keep elsewhere, and [Restore] makes a new cluster from
// it. If most voters are lost for good, [Recover] lets the others continue.
//
// # What is on disk
//
// The directory holds raft.db (the log, the current term and the vote in one bbolt file),
// snapshots/ and LOCK. Every record in raft.db has a CRC-32C, since bbolt has checksums only
// on its two meta pages. Every snapshot has a SHA-256.
//
// Open reads and checks all files before it starts the node. If it finds damage, it returns
// [ErrCorrupt] and names the file. It never truncates data on suspicion. To repair the node,
// remove it from the cluster and let it join again under a new id.
//
// Disk use is limited. raft.db holds at most [Config.SnapshotBytes] plus TrailingBytes, plus
// the entries that arrive while a snapshot is written. snapshots/ holds one snapshot, plus
// those in progress: one of the node's own and one from a leader. Snapshots hold the state
// compressed.
//
// The state machine stores its state separately, anywhere, and need not sync it: all of it
// can be rebuilt from the newest snapshot and the log.
//
// # When things go wrong
//
// A full disk is not fatal: proposals are refused with [ErrDiskFull], no acknowledged command
// is lost, and the node continues by itself once there is space.
//
// Other failures end the process through [Config.OnFatal]: a failed fsync, a record that no
// longer matches its checksum, a disk that does not answer within [Config.DiskStall], a panic
// in the state machine. After a failed fsync, the content of the disk is unknown. Even if a
// second fsync succeeds, it proves nothing. Only a fresh start that reads the file again
// does.
//
// After [ErrIndeterminate], the command may have been applied, or may be applied later. So
// give every important command a request id that makes a retry harmless.
//
// # Limits
//
// Commands are not secret: the log holds them as they were proposed. Encrypt data that must
// stay unreadable in a stolen directory. The checksums find accidents, not forgery. This
// package puts no timestamps into commands, and a state machine must not read a clock. A
// Store does not authenticate its peers; [Config.Transport] does. If a disk acknowledges a
// sync without writing, a vote can be lost unnoticed.
package raftstore
