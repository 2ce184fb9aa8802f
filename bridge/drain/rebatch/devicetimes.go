package rebatch

import (
	"encoding/json/jsontext"

	"cistern/bridge/drain/devicetime"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/segstore/batch"
)

// DeviceTimeStats summarizes what Options.DeviceTime has done to the records of an outgoing batch.
type DeviceTimeStats struct {
	Pointer jsontext.Pointer // Options.DeviceTime; "" if the batch was built without it
	// Backdated is the most by which a record's timestamp precedes its arrival, in milliseconds.
	Backdated int64
	// Ignored is the number of records that have kept their time of arrival. Problem and Example describe one of them.
	Ignored int32
	Problem devicetime.Problem
	Example *status.TimeExample
}

// deviceTimes reads the times from the payloads of one outgoing batch.
type deviceTimes struct {
	reader  devicetime.Reader
	records []arrival // in the order in which they were read

	problem devicetime.Problem // of the first record whose time is ignored
	example *status.TimeExample
}

// arrival describes a record whose payload was read.
type arrival struct {
	at        int64 // its stored timestamp
	isIgnored bool  // its payload has no usable time
}

// read returns the time of a record. now is the upstream's time if the record's time of arrival may be wrong, and
// otherwise 0.
func (d *deviceTimes) read(r *batch.Raw, pointer jsontext.Pointer, now int64) (unixMilli int64, isFromDevice bool) {
	_, payload := r.Fields()
	unixMilli, problem := d.reader.Read(payload, pointer, max(r.Timestamp, now))
	d.records = append(d.records, arrival{at: r.Timestamp, isIgnored: problem != ""})
	if problem == "" {
		return unixMilli, true
	}
	if d.example == nil {
		d.problem = problem
		d.example = d.reader.Example(record.RawTopic(r), payload, pointer)
	}
	return r.Timestamp, false
}

// stats summarizes the first records, given the results of read for them. The others did not fit in the batch.
func (d *deviceTimes) stats(own []int64, o *Options) DeviceTimeStats {
	s := DeviceTimeStats{Pointer: o.DeviceTime}
	for i, r := range d.records[:min(len(own), len(d.records))] {
		s.Backdated = max(s.Backdated, r.at-o.Times.Sent(own[i]))
		if r.isIgnored {
			s.Ignored++
		}
	}
	if s.Ignored > 0 {
		s.Problem = d.problem
		s.Example = d.example
	}
	return s
}

// reset prepares d for the next batch. It drops the reader, which refers to the last payload.
func (d *deviceTimes) reset() {
	if cap(d.records) > 2*MaxRecords {
		d.records = nil
	}
	*d = deviceTimes{records: d.records[:0]}
}
