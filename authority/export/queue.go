package export

import "sync"

// queueBytes bounds the uses that wait for one export.
const queueBytes = 32 << 20

// queue holds uses until the target has them for certain. Lines are numbered from 0.
type queue struct {
	mu          sync.Mutex
	lines       []queued
	first, sent int64 // numbers of lines[0], and of the first line that is not sent
	bytes       int
	shares      map[share]int // bytes
	lost        uint64        // rows since the last gap event
}

// share is a part of a queue. It takes no more room than it leaves free.
type share struct {
	service string
	refused bool
}

type queued struct {
	line
	share
}

// add appends a line, or counts it as lost. Lines that were sent once make room first.
func (q *queue) add(s share, encode func() line) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.shares[s] >= queueBytes-q.bytes {
		if q.first >= q.sent {
			q.lost++
			return false
		}
		q.pop()
	}
	q.push(s, encode())
	return true
}

func (q *queue) push(s share, l line) {
	q.lines = append(q.lines, queued{l, s})
	q.bytes += len(l.json)
	q.shares[s] += len(l.json)
}

func (q *queue) pop() {
	l := q.lines[0]
	q.lines[0], q.lines, q.first, q.bytes = queued{}, q.lines[1:], q.first+1, q.bytes-len(l.json)
	if q.shares[l.share] -= len(l.json); q.shares[l.share] == 0 {
		delete(q.shares, l.share)
	}
}

// read returns lines from a number on, and the number after them.
func (q *queue) read(from int64) (lines []line, next int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	next = max(from, q.first)
	for size := 0; size < batchBytes && next-q.first < int64(len(q.lines)); next++ {
		l := q.lines[next-q.first].line
		lines, size = append(lines, l), size+len(l.json)
	}
	return lines, next
}

// advance drops the lines before settled.
func (q *queue) advance(settled, sent int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.sent = sent; q.first < settled; {
		q.pop()
	}
}

// noteLoss appends a gap event if rows were lost.
func (q *queue) noteLoss(gap func(rows uint64) line) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lost > 0 && q.shares[share{}] < batchBytes {
		q.push(share{}, gap(q.lost))
		q.lost = 0
	}
}
