package check

import (
	"context"
	"encoding/json/jsontext"
	"fmt"
	"math"

	"cistern/agent/config"
	"cistern/bridge/drain/devicetime"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// Limits on what is read of a stream to try its option time.
const (
	sampleRecords   = 1000
	sampleReadBytes = 256 << 10
)

// timeSample is the result of trying a JSON pointer on a stream's newest records.
type timeSample struct {
	pointer          jsontext.Pointer
	reader           devicetime.Reader
	records, ignored int64
	problem          devicetime.Problem // of the last record whose time would be ignored
	example          *status.TimeExample
}

// deviceTimes returns a finding for each stream that takes its timestamps from its payloads. store may be nil.
func deviceTimes(ctx context.Context, c *config.Config, store *segstore.Store) (findings []preflight.Finding) {
	for _, stream := range c.Streams {
		if stream.Time == "" || !stream.Drains() {
			continue
		}
		s := timeSample{pointer: jsontext.Pointer(stream.Time)}
		for i := int32(0); store != nil && i < stream.Partitions; i++ {
			if log := store.Log(metadata.PartitionID{Stream: stream.Name, Partition: i}); log != nil {
				s.addNewest(ctx, log, max(1, sampleRecords/int64(stream.Partitions)))
			}
		}
		findings = append(findings, s.finding(stream.Name))
	}
	return findings
}

// addNewest adds the last records of a log. It leaves out what can't be read, since that is another check's concern.
func (s *timeSample) addNewest(ctx context.Context, log *segstore.Log, records int64) {
	end := log.HighWatermark()
	reader := logreader.Reader{Log: log, Next: max(log.StartOffset(), end-records), MaxBytes: sampleReadBytes}
	for r := range reader.Until(ctx, end) {
		if r != nil {
			s.add(r)
		}
	}
}

func (s *timeSample) add(r *batch.Record) {
	arrival := r.Timestamp
	if r.ClockMark() != nil { // the gateway's clock was not set, so it can't tell what is in the future
		arrival = math.MaxInt64
	}
	s.records++
	if _, problem := s.reader.Read(r.Value, s.pointer, arrival); problem != "" {
		s.ignored++
		s.problem = problem
		s.example = s.reader.Example(record.TopicBytes(r), r.Value, s.pointer)
	}
}

func (s *timeSample) finding(stream string) preflight.Finding {
	f := preflight.Finding{Subject: "time in " + stream}
	newest := "the newest " + human.Plural(s.records, "record")
	switch {
	case s.records == 0:
		f.Result = preflight.Unknown
		f.Text = fmt.Sprintf("this gateway has no records on which to try %s", s.pointer)
	case s.ignored == 0:
		f.Text = fmt.Sprintf("%s gives the time of %s", s.pointer, newest)
	default:
		f.Result = preflight.Warning
		f.Text = fmt.Sprintf("%s gives no time for %s of %s, so those keep their time of arrival. This payload %s: %s",
			s.pointer, human.Count(s.ignored), newest, s.problem, s.example)
		f.Fix = "correct the device or time in [[stream]], or route such messages to another stream"
	}
	return f
}
