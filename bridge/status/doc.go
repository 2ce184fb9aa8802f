// Package status has the plain data types in which the drain, the downlink, the MQTT server and the MQTT sources report
// their state. Their JSON is part of the admin API, whose clients should not have to link any of these engines.
package status
