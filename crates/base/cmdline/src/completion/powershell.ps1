# Completion of PROGRAM in PowerShell: load this file from your $PROFILE.

Register-ArgumentCompleter -Native -CommandName 'PROGRAM' -ScriptBlock {
    param($typed, $line, $cursor)
    $before = @($line.CommandElements | Where-Object { $_.Extent.EndOffset -lt $cursor } | ForEach-Object { "$_" })
    $program = if ($before) { $before[0] } else { 'PROGRAM' }
    # Always an array: a single word would be passed letter by letter.
    $words = @($before | Select-Object -Skip 1)
    # Without candidates, PowerShell proposes files.
    & $program COMPLETE @words "$typed" 2>$null | Where-Object { $_ -notlike ':*' } | ForEach-Object {
        $word, $help = $_ -split "`t", 2
        if (-not $help) { $help = $word }
        [System.Management.Automation.CompletionResult]::new($word, $word, 'ParameterValue', $help)
    }
}
