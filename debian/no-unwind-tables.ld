/* A panic aborts and the symbols are stripped, so a node has no use for 0.7 MB of unwind tables. */
SECTIONS { /DISCARD/ : { *(.eh_frame) } } INSERT AFTER .text;
