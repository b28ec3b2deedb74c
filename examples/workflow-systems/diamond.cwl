cwlVersion: v1.2
$graph:
  - id: shell
    class: CommandLineTool
    baseCommand: [sh, -c]
    inputs:
      script: {type: string, inputBinding: {position: 1}}
      first: {type: "File?", inputBinding: {position: 2}}
      second: {type: "File?", inputBinding: {position: 3}}
    stdout: out.txt
    outputs: {out: stdout}
  - id: main
    class: Workflow
    inputs: []
    outputs: {joined: {type: File, outputSource: join/out}}
    steps:
      make: {run: "#shell", in: {script: {default: echo word}}, out: [out]}
      upper: {run: "#shell", in: {script: {default: 'tr a-z A-Z < "$0"'}, first: make/out}, out: [out]}
      length: {run: "#shell", in: {script: {default: 'wc -c < "$0"'}, first: make/out}, out: [out]}
      join: {run: "#shell", in: {script: {default: 'cat "$0" "$1"'}, first: upper/out, second: length/out}, out: [out]}
