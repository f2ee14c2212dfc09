// Types of words.js, for the modules that are type-checked.

import type { Child } from "./elements.js";

export function count(number: number, one: string, many?: string): string;
export function lasting(ms: number): string;
export function ago(at_ms: number): string;
export function table(headings: string[], rows: Child[][], none?: string): HTMLElement;
