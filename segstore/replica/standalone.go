package replica

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/segstore"
	"cistern/segstore/batch"
)

// replayTailBytes limits the part of a log that Standalone reads after a start. Its table of producers is stored one
// second after the last batch of a client, so only the journal's last writes can have newer ones.
const replayTailBytes = 16 << 20

// Standalone appends the batches of Kafka clients on a gateway without a site. There no leader recognises repeated
// batches, and MQTT records need none: ingest sends each batch to the journal once. A Kafka client sends a batch again
// when its connection or the gateway has failed. So Standalone has a table of producers for each log to which
// clients with a producer id write.
type Standalone struct {
	store *segstore.Store

	mu   sync.Mutex
	logs map[*segstore.Log]*standaloneLog
}

type standaloneLog struct {
	store *segstore.Store
	log   *segstore.Log
	load  sync.Once
	err   error // of load

	mu        sync.Mutex
	producers *Producers
	saving    bool // save will be called
}

// NewStandalone returns a Standalone for the logs of store.
func NewStandalone(store *segstore.Store) *Standalone {
	return &Standalone{store: store, logs: map[*segstore.Log]*standaloneLog{}}
}

// Deliver appends batches. It is like Manager.Deliver, but reads the end of a log when the first client with a producer
// id writes to it.
func (s *Standalone) Deliver(batches []*Append) {
	for _, a := range batches {
		log := s.store.Log(a.Partition)
		if log == nil {
			a.fail(ErrUnknownPartition)
			continue
		}
		l := s.log(log)
		if h, err := batch.ParseHeader(a.Batch); err == nil && h.Producer.ID >= 0 {
			l.load.Do(l.replay)
			if l.err != nil {
				a.fail(fmt.Errorf("%w: %w", ErrJournal, l.err))
				continue
			}
		}
		s.store.Submit(&segstore.Group{
			Entries: []segstore.Entry{{Log: log, Batch: a.Batch, Admit: l.admit}},
			Done:    func(g *segstore.Group) { l.appended(a, &g.Entries[0]) },
		})
	}
}

func (s *Standalone) log(log *segstore.Log) *standaloneLog {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.logs[log]
	if l == nil {
		l = &standaloneLog{store: s.store, log: log}
		s.logs[log] = l
	}
	return l
}

// replay makes the table of producers from the stored one and the log's last batches.
func (l *standaloneLog) replay() {
	id, known := l.log.Partition(), NewProducers()
	stored, err := loadCheckpoint(l.store.State(), id)
	if err == nil && len(stored.producers) > 0 {
		known, err = DecodeProducers(stored.producers)
	}
	if err != nil {
		l.err = err
		return
	}
	known.Align(l.log)
	from := max(known.End(), l.log.TailOffset(replayTailBytes))
	l.err = (&local{id: id, log: l.log}).eachBatch(from, l.log.EndOffset, func(h *batch.Header) { known.Observe(h, h.BaseOffset) })
	l.mu.Lock()
	defer l.mu.Unlock()
	l.producers = known
}

// admit is called by the lane right before it places a batch.
func (l *standaloneLog) admit(h *batch.Header, base int64) (epoch int32, err error) {
	if h.Producer.ID < 0 {
		return l.log.Epoch(), checkBase(h, base)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.producers.checkSequence(h); err != nil {
		return 0, err
	}
	l.producers.Observe(h, base)
	return l.log.Epoch(), nil
}

// appended is called when the journal has written or refused a batch.
func (l *standaloneLog) appended(a *Append, e *segstore.Entry) {
	if e.Err != nil {
		l.rollback()
	}
	var dup *DuplicateError
	switch {
	case errors.As(e.Err, &dup) && dup.End <= l.log.EndOffset():
		a.answer(dup.Base, nil)
	case errors.As(e.Err, &dup): // it was in the same commit, which has failed
		a.fail(ErrJournal)
	case e.Err != nil:
		a.fail(refusal(e.Err))
	default:
		l.saveSoon()
		a.answer(e.BaseOffset, nil)
	}
}

// rollback removes the batches of a failed commit from the table. It runs on the lane before the next commit, in which
// records of devices may take their offsets.
func (l *standaloneLog) rollback() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if end := l.log.EndOffset(); l.producers != nil && l.producers.End() > end {
		l.producers.Rollback(end)
		l.producers.Restore(NewProducers())
	}
}

// saveSoon stores the table of producers after checkpointInterval, if it is used.
func (l *standaloneLog) saveSoon() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.producers != nil && !l.saving {
		l.saving = true
		time.AfterFunc(checkpointInterval, l.save)
	}
}

// save stores the table of producers. It reaches flash with one of the next commits.
func (l *standaloneLog) save() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.saving = false
	end := l.log.EndOffset() // read once: a commit may move it
	t := l.producers.upTo(end)
	t.end, t.epoch = end, epochBefore(l.log, end) // the batches without a producer count too
	checkpoint{producers: t.Encode()}.put(l.store.State(), l.log.Partition())
}
