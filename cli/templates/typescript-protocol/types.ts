/** The payload types that protocol.scr names. */

export interface Order {
  item: string;
  amount: number;
}

export type Receipt = string;
