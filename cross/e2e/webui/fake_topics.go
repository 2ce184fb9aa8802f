package main

import (
	"context"
	"fmt"
	"math"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/admin/tail/tailtest"
	"cistern/agent/admin/topics"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader/logtest"
)

// Each of the presses has sent a reading at every interval of the hour before the plant was started.
const presses, interval, readings = 6, 10 * time.Second, 360

// reading returns one of the readings of a press.
func (p *plant) reading(press, n int) (at time.Time, topic, value string) {
	x := float64(n + 40*press)
	value = fmt.Sprintf(`{"celsius":%.1f,"motor":{"rpm":%.0f,"running":true},"batch":"B-%d"}`, 61+7*math.Sin(x/31)+1.2*math.Sin(x/3.1), 1450+20*math.Sin(x/9), 2041+n/90)
	at = p.started.Add(time.Duration(n+1-readings) * interval).Truncate(time.Millisecond)
	return at, fmt.Sprintf("bremen/line%d/press%d/temp", (press+1)/2, press), value
}

// fingerprints identifies the last reading of a press.
func (p *plant) fingerprints(press int) []status.Fingerprint {
	at, topic, value := p.reading(press, readings-1)
	return []status.Fingerprint{{Topic: topic, Time: at, Checksum: status.Checksum([]byte(value))}}
}

// topics returns a browser for the readings.
func (p *plant) topics() *topics.Browser {
	log := &logtest.Log{}
	online := tailtest.Retained{}
	for press := 1; press <= presses; press++ {
		topic := fmt.Sprintf("bremen/line%d/press%d/status", (press+1)/2, press)
		online[topic] = &record.Message{Topic: topic, Payload: []byte("online"), Time: p.started.Add(-76 * time.Hour)}
	}
	for n := range readings {
		for press := 1; press <= presses; press++ {
			at, topic, value := p.reading(press, n)
			log.Append(logtest.Record(at.UnixMilli(), topic, value))
		}
	}
	return topics.New(topics.Config{Retained: online, Stored: func(context.Context, string) ([]*tail.Range, error) {
		return []*tail.Range{{Log: log, Partition: metadata.PartitionID{Stream: "mqtt"}, End: log.HighWatermark()}}, nil
	}})
}
