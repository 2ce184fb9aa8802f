// The plot of one numeric field of a topic, drawn by uPlot.

/* global uPlot */
import {fill} from './dom.js'
import * as human from './human.js'

const height = 240
const minSpan = 10_000 // milliseconds
const maxDots = 60     // up to this many values, each has a dot

let chart
let shown = {} // the name and the options of plotValues

// plotValues plots [time, value] pairs, with times in Unix milliseconds. The time axis goes from options.from to options.to. Without
// them it fits the pairs, and extends to options.end. options.newest is the pair for the caption, which the others may lack.
// options.onSelect is called with two times if the user drags across the plot.
export function plotValues(figure, name, points, options) {
  chart ??= draw(figure)
  if (chart.select.width) return // the times under the user's selection must not move
  shown = {name, ...options}
  chart.setData([points.map(p => p[0]), points.map(p => p[1])])
  caption(figure)
}

function number(value) {
  const size = Math.abs(value)
  if (size >= 1e15 || size > 0 && size < 1e-4) return value.toExponential(3)
  return value.toLocaleString('en-US', {maximumSignificantDigits: size < 1e8 ? 8 : 15})
}

// caption shows the value at the pointer or else the newest one, and the extremes.
function caption(figure) {
  const [times, values] = chart.data, i = chart.cursor.idx
  const [time, value] = times[i] === undefined ? shown.newest ?? [] : [times[i], values[i]]
  const range = times.length ? `min ${number(Math.min(...values))}, max ${number(Math.max(...values))}` : ''
  fill(figure, {reading: value === undefined ? '' : number(value), at: value === undefined ? '' : `at ${human.moment(time)}`, range})
  figure.querySelector('.values').ariaLabel = `Plot of ${shown.name}: ${range}`
}

function timeRange({data: [times]}) {
  const first = times[0], last = times.at(-1)
  if (shown.to) return [shown.from, shown.to]
  const end = Math.max(last ?? 0, shown.end ?? 0), start = Math.min(first ?? end, end - minSpan)
  // The margin is for the dots. With a fraction of a millisecond, uPlot would put the tick for 14:07 at 14:06:59.999.
  const margin = Math.ceil((end - start) / 100)
  return [start - margin, end + margin]
}

// timeLabels labels the ticks with as much of the date and time as their spacing needs.
function timeLabels(_, times, _axis, _space, step) {
  return times.map(t => {
    if (step < 1000) return human.instant(t).slice(-9)
    const isDay = step >= 86_400_000 || step >= 3_600_000 && human.clock(t, false) === '00:00'
    return isDay ? human.date(new Date(t)).slice(step >= 28 * 86_400_000 ? 0 : 5) : human.clock(t, step < 60_000)
  })
}

function draw(figure) {
  const box = figure.querySelector('.values')
  const color = name => () => getComputedStyle(box).getPropertyValue(name)
  const axis = {stroke: color('--muted'), grid: {stroke: color('--line'), width: 1}, ticks: {show: false}, font: `12px ${getComputedStyle(box).fontFamily}`}
  const chart = new uPlot({
    width: box.clientWidth, height, ms: 1,
    legend: {show: false},
    cursor: {y: false, drag: {x: true, y: false, setScale: false, dist: 8}},
    scales: {x: {range: timeRange}},
    series: [{}, {stroke: color('--accent'), width: 1.75, points: {show: ({data}) => data[0].length <= maxDots, size: 6, fill: color('--accent')}}],
    axes: [
      {...axis, size: 24, space: 80, values: timeLabels},
      {...axis, size: (_, labels) => 14 + 7 * Math.max(2, ...(labels ?? []).map(text => text.length)), values: (_, values) => values.map(number)},
    ],
    hooks: {
      setCursor: [({data}) => data[0].length && caption(figure)],
      setSelect: [u => {
        const {left, width} = u.select
        if (!width) return
        u.setSelect({width: 0, height: 0}, false)
        shown.onSelect(u.posToVal(left, 'x'), u.posToVal(left + width, 'x'))
      }],
    },
  }, [[], []], box)
  new ResizeObserver(() => box.clientWidth && chart.setSize({width: box.clientWidth, height})).observe(box)
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => chart.redraw())
  return chart
}
