# A section-5 manual page from a commented settings template. Variables: file, program, version.
# "# text" is prose; a setting, commented out or not, and an indented example are shown as they are typed.
function roff(text) {
  gsub(/\\/, "\\e", text)
  gsub(/-/, "\\-", text)
  return "\\&" text
}
BEGIN {
  is_daemon = program != "luciactl"
  print ".TH " file " 5 \"\" \"Lucia Nodes " version "\" \"Lucia Nodes\"\n.nr HY 0\n.ds AD l\n.nh\n.ad l"
  print ".SH NAME\n" file " \\- settings of " program
  print ".SH SYNOPSIS\n.I " (is_daemon ? "/etc" : "\\(ti/.config") "/lucia/" file "\n.SH DESCRIPTION"
}
/^#?$/ { print ".PP"; after_setting = 0; next }
/^#?\[/ { sub(/^#/, ""); print ".PP\n\\fB" roff($0) "\\fR"; after_setting = 1; next }
/^#  / { sub(/^# +/, ""); print ".RS 2\n" roff($0) "\n.RE"; next }
/^# / { if (after_setting) print ".PP"; after_setting = 0; print roff(substr($0, 3)); next }
{ sub(/^#/, ""); print ".RS 4\n\\fB" roff($0) "\\fR\n.RE"; after_setting = 1 }
END { print ".SH SEE ALSO\n.BR " program (is_daemon ? " (8)" : " (1)") }
