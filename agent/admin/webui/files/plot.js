// The plot of a day, drawn by uPlot: messages in and out, and the backlog if there was one.

/* global uPlot */
import {fill} from './dom.js'
import * as human from './human.js'

const height = 200
const day = 24 * 3600 // seconds
const fewSeconds = 60 // of messages: that many are on their way at any time

const incrs = [...Array(15).keys()].flatMap(i => [1, 2, 5].map(n => n * 10 ** i)) // steps of the axes: not 2.5

let chart

// plot draws four arrays: Unix seconds, the backlog, and messages a second in and out.
export function plot(figure, data) {
  chart ??= draw(figure)
  const [times, backlog, received, sent] = data
  const hasBacklog = Math.max(...backlog) > fewSeconds * Math.max(...received)
  chart.setData([times, hasBacklog ? backlog : backlog.map(() => null), received, sent])
  caption(figure)
}

// caption shows the values at the pointer, or the present ones.
function caption(figure) {
  const [times, backlog, received, sent] = chart.data
  const i = chart.cursor.idx ?? times.length - 1
  const rate = r => r === null ? 'unknown' : `${human.rate(r)}/s`
  fill(figure, {
    time: i < times.length - 1 ? human.clock(times[i] * 1000, false) : 'now',
    in: `in ${rate(received[i])}`,
    out: `out ${rate(sent[i])}`,
    backlog: backlog[i] === null ? '' : `backlog ${human.count(backlog[i])}`,
  })
  figure.querySelector('.plot').ariaLabel = `Plot of the last 24 hours. At most ${rate(Math.max(...received))} in, and ${human.count(Math.max(...backlog))} in the backlog`
}

// labelWidth returns the width of an axis with these labels, in pixels.
function labelWidth(_, labels) {
  return 14 + 7 * Math.max(0, ...(labels ?? []).map(text => text.length))
}

function draw(figure) {
  const box = figure.querySelector('.plot')
  const color = name => () => getComputedStyle(box).getPropertyValue(name)
  const axis = {stroke: color('--muted'), grid: {stroke: color('--line'), width: 1}, ticks: {show: false}, font: `12px ${getComputedStyle(box).fontFamily}`}
  const fromZero = {range: (_, low, high) => [0, Math.max(1, high * 1.1)]}
  // A value between two gaps has no line, so it gets a dot.
  const points = {show: false, size: 5, filter: ({data}, s) => [...data[s].keys()].filter(i => data[s][i] !== null && data[s][i - 1] == null && data[s][i + 1] == null)}
  const chart = new uPlot({
    width: box.clientWidth, height,
    legend: {show: false},
    cursor: {y: false, drag: {x: false, y: false}},
    scales: {x: {range: (_, first, last) => [last - day, last]}, y: fromZero, backlog: fromZero},
    series: [
      {},
      {scale: 'backlog', stroke: color('--backlog'), fill: color('--backlog'), points},
      {stroke: color('--accent'), width: 2, points},
      {stroke: color('--text'), width: 1.5, dash: [5, 4], points},
    ],
    axes: [
      {...axis, size: 24, values: (_, times) => times.map(t => human.clock(t * 1000, false))},
      {...axis, size: labelWidth, incrs, values: (_, rates) => rates.map(r => `${human.count(r)}/s`)},
      {...axis, size: labelWidth, incrs, scale: 'backlog', side: 1, grid: {show: false}, values: ({data}, counts) => counts.map(n => data[1].at(-1) === null ? '' : human.count(n))},
    ],
    hooks: {setCursor: [({data}) => data[0].length && caption(figure)]},
  }, [[], [], [], []], box)
  new ResizeObserver(() => chart.setSize({width: box.clientWidth, height})).observe(box)
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => chart.redraw())
  return chart
}
